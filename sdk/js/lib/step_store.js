/** Sending the results of steps to the server. This file has the StepStore of a worker, and receiver.js has that of a callback. */
import * as errors from "./errors.js";
import { isTemporary } from "./settle.js";
import { StepBatcher } from "./step_batches.js";
import { retryDelay } from "./timing.js";

/**
 * @import { Worker } from "./agent.js"
 * @import { Delivery } from "./job/delivery.js"
 * @import { Save } from "./step_batches.js"
 * @import { RenewResponse, SettleResult, StepGroup, StepStore } from "./types.js"
 */

const MAX_RETRY_SECONDS = 5;

/**
 * Save steps, and apply the response. They never share a request with a renewal, so they cannot delay or fail one.
 * Return false if `send` has dropped them.
 * @param {(save: Save) => Promise<RenewResponse | SettleResult | null>} send
 * @param {Delivery} delivery
 * @param {StepGroup} group
 */
export async function sendSteps(send, delivery, group) {
  const { event, generation, run } = delivery;
  const response = await send({ eventId: event.event_id, claimGeneration: generation, group, run });
  if (!response) return false;
  // The server forgives earlier failures after a step.
  event.attempts = response.attempts ?? event.attempts;
  event.max_attempts = response.max_attempts ?? event.max_attempts;
  if (response.cancel_requested) delivery.stop("cancel_requested");
  return true;
}

/**
 * Saves the steps of a worker's handlers. The LeaseRenewer keeps and resumes their leases.
 * @implements {StepStore}
 */
export class WorkerStepStore {
  #worker;
  #batcher;

  /** @param {Worker} worker */
  constructor(worker) {
    this.#worker = worker;
    this.#batcher = new StepBatcher(worker.client.withOptions({ maxRetries: 0 }), worker.clock);
    this.log = worker.log;
    this.clock = worker.clock;
  }

  get isStopping() {
    return this.#worker.isStopping;
  }

  /** @param {Delivery} delivery */
  prepare(delivery) {
    const canDecide = () => delivery.leaseRemainingMs > 0 || delivery.stopReason !== null || this.#isOver(delivery);
    return this.#worker.sleep(Infinity, canDecide);
  }

  /**
   * Retry for as long as the lease can be resumed, because giving up would waste the step's work.
   * @param {Delivery} delivery
   * @param {StepGroup} group
   */
  async save(delivery, group) {
    const worker = this.#worker;
    const send = (save) => this.#batcher.send(save, () => this.#isOver(delivery));
    for (let failures = 0; !this.#isOver(delivery); failures += 1) {
      const { generation } = delivery;
      const hasChanged = () => delivery.generation !== generation || this.#isOver(delivery);
      let retryAfter = null;
      try {
        if (!(await sendSteps(send, delivery, group))) break;
        worker.leases.recordServerReached();
        return true;
      } catch (error) {
        if (error instanceof errors.StaleClaim || error instanceof errors.NotFound) {
          if (!hasChanged()) worker.leases.planResumption(delivery);
        } else if (isTemporary(error)) {
          retryAfter = error.retryAfterSeconds || null;
          if (!worker.downtime.recordFailure(error) && !failures) {
            this.log.warn(
              `Saving a step failed and will be retried event_id=${delivery.event.event_id} error=${error}`,
            );
          }
        } else throw error;
      }
      const maxDelay = Math.min(MAX_RETRY_SECONDS, 2 ** failures);
      await worker.sleep(retryDelay(worker.random, retryAfter, 0.1, maxDelay), hasChanged);
    }
    return false;
  }

  getGraceSeconds() {
    return this.#worker.options.leaseSeconds;
  }

  /**
   * @param {Delivery} delivery
   * @param {Promise<unknown>} finished
   * @param {number} seconds
   */
  async waitForSteps(delivery, finished, seconds) {
    const worker = this.#worker;
    let hasFinished = false;
    finished.then(() => {
      hasFinished = true;
      worker.notify();
    });
    const isDone = () => hasFinished || this.#isOver(delivery);
    await worker.sleep(seconds, isDone);
    await worker.sleep(Infinity, () => isDone() || !delivery.handlerRun.isSaving); // A result still waits for the server.
  }

  /** @param {Delivery} delivery */
  #isOver({ stopReason, handlerRun }) {
    return this.#worker.closed || stopReason === "lease_lost" || handlerRun.isClosed;
  }
}
