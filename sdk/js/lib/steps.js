/**
 * Saved steps. StepRunner implements delivery.step() for one run of a handler, and gives each result to a StepStore.
 * This file has the store for a worker, and receiver.js has the one for callbacks.
 */
import { jsonSize, toJsonValue } from "./encoding.js";
import * as errors from "./errors.js";
import { escapeControls } from "./escape.js";
import { checkFunction } from "./handler_options.js";
import { PROXY_LIMIT } from "./http.js";
import { parseJson, stringifyJson } from "./json.js";
import { platform } from "./platform.js";
import { Ack, isTemporary, leaseOutcome, operationOf, outcomeOfError, outcomeOfResult, Reject } from "./settle.js";
import { retryDelay } from "./timing.js";

/**
 * @import { Worker } from "./agent.js"
 * @import { Delivery } from "./leases.js"
 * @import { AgentOptions, Client, FinishedStep, Handler, Outcome, SdkError, StepStore } from "./types.js"
 */

const MAX_STEPS = 100;
const MAX_NAME_LENGTH = 100;
const MAX_RETRY_SECONDS = 5;

const quote = (name) => escapeControls(JSON.stringify(name));
const copyJson = (value) => parseJson(stringifyJson(value));

/**
 * Call a handler, wait for its steps, and return its outcome, or null if there is nothing to send.
 * @param {Handler} handler
 * @param {Delivery} delivery
 * @param {StepStore} store
 * @param {AgentOptions["outageErrors"]} outageErrors
 * @returns {Promise<Outcome | null>}
 */
export async function runHandler(handler, delivery, store, outageErrors) {
  delivery.stepStore = store;
  let outcome;
  try {
    outcome = outcomeOfResult(
      delivery,
      await platform.handlerContext.run(delivery, () => handler(delivery)),
      store.log,
    );
  } catch (error) {
    outcome = outcomeOfError(delivery, error, store.log, outageErrors);
  }
  delivery.hasHandlerEnded = true;
  return delivery.stepRunner ? delivery.stepRunner.finish(outcome, outageErrors) : outcome;
}

/** A promise that knows whether any code has asked for its result. */
class StepPromise extends Promise {
  isAwaited = false;

  static get [Symbol.species]() {
    return Promise;
  }

  // biome-ignore lint/suspicious/noThenProperty: `await`, catch() and Promise.all() all call this method.
  then(onFulfilled, onRejected) {
    this.isAwaited = true;
    return super.then(onFulfilled, onRejected);
  }
}

/** Runs the steps of one delivery. `delivery.event.steps` holds the saved results. */
export class StepRunner {
  /** Set once the handler's outcome is decided. No function starts and nothing is saved afterwards. */
  isClosed = false;
  #delivery;
  #store;
  #usedNames = new Set();
  /** Maps a promise that never rejects to the name of its unfinished step. */
  #unfinished = new Map();
  /** The failed steps that were not awaited when they failed. */
  #failures = [];
  #runningFunctions = 0;
  /** The Reject for the first result that could not be saved. */
  #rejection = null;

  /**
   * @param {Delivery} delivery
   * @param {StepStore} store
   */
  constructor(delivery, store) {
    this.#delivery = delivery;
    this.#store = store;
  }

  /** Whether steps are unfinished, and all of them only wait for the server. */
  get isWaiting() {
    return this.#unfinished.size > 0 && this.#runningFunctions === 0;
  }

  /** Implement delivery.step(). Its failure is never an unhandled rejection, which would end the process. */
  run(name, work) {
    const promise = new StepPromise((resolve, reject) => this.#run(name, work).then(resolve, reject));
    const finished = Promise.prototype.then
      .call(promise, null, (error) => {
        if (promise.isAwaited) return;
        this.#failures.push({ promise, error });
        this.#warn("A step failed before the handler awaited it", name, error?.reason ?? error?.message);
      })
      .finally(() => this.#unfinished.delete(finished));
    this.#unfinished.set(finished, name);
    return promise;
  }

  /**
   * Give the unfinished steps of a handler that has ended time to be saved, and return the outcome to send.
   * @param {Outcome | null} outcome
   * @param {AgentOptions["outageErrors"]} outageErrors
   */
  async finish(outcome, outageErrors) {
    if (this.#unfinished.size) await this.#store.waitForSteps(this.#delivery, Promise.all(this.#unfinished.keys()));
    this.isClosed = true;
    for (const name of this.#unfinished.values()) this.#warn("A step has outlived its handler, and is not saved", name);
    const completes = leaseOutcome(outcome) instanceof Ack;
    const ignored = this.#failures.find(({ promise }) => !promise.isAwaited);
    if (completes && !ignored) return outcome;
    if (this.#rejection) return this.#rejection;
    return completes ? outcomeOfError(this.#delivery, ignored.error, this.#store.log, outageErrors) : outcome;
  }

  async #run(name, work) {
    this.#checkCall(name, work);
    this.#usedNames.add(name);
    let result;
    try {
      if (!this.#isSaved(name)) await this.#prepare();
      // A resumed lease comes with the server's steps.
      if (this.#isSaved(name)) return this.#readSaved(name);
      this.#throwIfStopped();
      result = await this.#call(work);
    } catch (error) {
      this.#usedNames.delete(name);
      throw error;
    }
    await this.#save(name, result);
    return this.#readSaved(name);
  }

  #checkCall(name, work) {
    checkName(name);
    checkFunction(`The second argument of the step ${quote(name)}`, work);
    if (this.#usedNames.has(name)) {
      throw new errors.ConfigurationError(
        `The step ${quote(name)} is already running or finished in this run. Give each step its own name. ` +
          "In a loop, add the loop's index to the name.",
      );
    }
    if (new Set([...Object.keys(this.#delivery.event.steps ?? {}), ...this.#usedNames, name]).size > MAX_STEPS) {
      throw new errors.ConfigurationError(
        `The step ${quote(name)} cannot run, because an event can have at most ${MAX_STEPS} steps. ` +
          "Do more work in each step, or split the work into several events.",
      );
    }
  }

  #isSaved(name) {
    return Object.hasOwn(this.#delivery.event.steps ?? {}, name);
  }

  #readSaved(name) {
    return copyJson(this.#delivery.event.steps[name]);
  }

  async #prepare() {
    if (this.#delivery.hasHandlerEnded) throw new errors.Stopped(this.#delivery.stopReason ?? "lease_lost");
    // A shutdown could cut off a new step, so the handler stops between two steps.
    if (this.#store.isStopping && !this.#runningFunctions) this.#delivery.stop("shutdown");
    this.#throwIfStopped();
    await this.#store.prepare(this.#delivery);
  }

  #throwIfStopped() {
    this.#delivery.throwIfStopped();
    if (this.isClosed) throw new errors.Stopped("lease_lost");
  }

  async #call(work) {
    this.#runningFunctions += 1;
    try {
      return await work();
    } finally {
      this.#runningFunctions -= 1;
    }
  }

  async #save(name, returned) {
    if (this.isClosed) this.#throwIfStopped();
    let result;
    try {
      // Its fields would be saved as a plain object, which completes the event when the handler returns it.
      if (operationOf(returned)) throw new TypeError("result is an outcome. Throw it, or return it from the handler.");
      result = copyJson(toJsonValue(returned, "result"));
    } catch (error) {
      throw this.#reject(name, describeInvalid(name, error), error);
    }
    let isStored;
    try {
      isStored = await this.#store.save(this.#delivery, { name, result });
    } catch (error) {
      if (!(error instanceof errors.ApiError)) throw error;
      throw this.#reject(name, describeRefusal({ name, result }, error), error);
    }
    if (!isStored) this.#throwIfStopped();
    const { event } = this.#delivery;
    if (!this.#isSaved(name)) event.steps = { ...event.steps, [name]: result };
  }

  /** Return a Reject. The sender can read its reason, so only the log has `cause`, which can name keys of the result. */
  #reject(name, reason, cause) {
    this.#warn("A step's result cannot be saved", name, cause?.message);
    const rejection = new Reject(reason);
    this.#rejection ??= rejection;
    return rejection;
  }

  #warn(summary, name, detail) {
    const step = typeof name === "string" ? ` step=${quote(name)}` : "";
    const error = typeof detail === "string" ? ` error=${detail}` : "";
    this.#store.log.warn(`${summary} event_id=${this.#delivery.event.event_id}${step}${error}`);
  }
}

function checkName(name) {
  if (typeof name !== "string") {
    throw new errors.ConfigurationError(
      `A step's name must be a string, but its type is ${typeof name}. Call step(name, function).`,
    );
  }
  const { length } = [...name];
  if (!length || length > MAX_NAME_LENGTH) {
    throw new errors.ConfigurationError(
      `A step's name must have 1 to ${MAX_NAME_LENGTH} characters, but it has ${length}.`,
    );
  }
  if (/\p{Surrogate}/u.test(name)) {
    throw new errors.ConfigurationError(`The step name ${quote(name)} has a lone surrogate, which is not valid text.`);
  }
}

/** Return the reason of the rejection for a result that is not JSON. It omits the keys that `error` names. */
function describeInvalid(name, error) {
  const kind = / is (of type \w+|NaN|-?Infinity), which JSON cannot represent\.[^.]+\.$/.exec(error?.message)?.[1];
  return (
    `step_invalid: The result of the step ${quote(name)} is not valid JSON${kind ? `, because a value is ${kind}` : ""}. ` +
    "Return only objects, arrays, strings, finite numbers, booleans and null. The agent's log has the details."
  );
}

/**
 * Return the reason of the rejection for a step to which the server responded with `error`.
 * @param {FinishedStep} step
 * @param {SdkError} error
 */
function describeRefusal({ name, result }, error) {
  if (lacksSteps(error)) {
    return `step_unsupported: The server is too old to save the step ${quote(name)}. Upgrade the server.`;
  }
  if (!(error instanceof errors.PayloadTooLarge)) {
    return (
      `step_invalid: The server refused the step ${quote(name)} (${error.slug}). Return a simpler result, or store ` +
      "it elsewhere and return its URL. The agent's log has the details."
    );
  }
  // Without a pointer, limit_bytes is the limit for the request body, which would mislead the reader.
  const bytes = error.member("pointer") && error.member("limit_bytes");
  const limit = bytes ? `${bytes} bytes` : "as many bytes as a payload (256 KiB by default)";
  const cause =
    error.slug === PROXY_LIMIT
      ? "A proxy refuses requests of that size."
      : `Together with the event's earlier steps, it can have ${limit}.`;
  return (
    `step_too_large: The result of the step ${quote(name)} has ${jsonSize(result)} bytes. ${cause} ` +
    "Return a smaller result, or store it elsewhere and return its URL."
  );
}

/**
 * Return whether `error` is from a server that is too old to know steps.
 * @param {SdkError} error
 */
export const lacksSteps = (error) =>
  error instanceof errors.ValidationFailed &&
  error.errors.some(({ pointer, detail }) => pointer === "/step" && /not a known field/.test(detail));

/**
 * Send a step in its own request, so that it cannot delay or fail a renewal. The lease's end stays as it is.
 * @param {Client} client
 * @param {Delivery} delivery
 * @param {FinishedStep} step
 */
export async function sendStep(client, delivery, step) {
  const response = await client.renew(delivery.event.event_id, delivery.generation, { step });
  if (response.cancel_requested) delivery.stop("cancel_requested");
}

/**
 * Saves the steps of a worker's handlers. The LeaseRenewer keeps and resumes their leases.
 * @implements {StepStore}
 */
export class WorkerStepStore {
  #worker;
  #client;

  /** @param {Worker} worker */
  constructor(worker) {
    this.#worker = worker;
    this.#client = worker.client.withOptions({ maxRetries: 0 });
    this.log = worker.log;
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
   * @param {FinishedStep} step
   */
  async save(delivery, step) {
    const worker = this.#worker;
    for (let failures = 0; !this.#isOver(delivery); failures += 1) {
      const { generation } = delivery;
      const hasChanged = () => delivery.generation !== generation || this.#isOver(delivery);
      let retryAfter = null;
      try {
        await sendStep(this.#client, delivery, step);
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

  /**
   * Wait for the length of one lease at most, because the handler may have given up on a function that hangs.
   * @param {Delivery} delivery
   * @param {Promise<unknown>} finished
   */
  async waitForSteps(delivery, finished) {
    const worker = this.#worker;
    let hasFinished = false;
    finished.then(() => {
      hasFinished = true;
      worker.notify();
    });
    const isDone = () => hasFinished || this.#isOver(delivery);
    await worker.sleep(worker.options.leaseSeconds, isDone);
    await worker.sleep(Infinity, () => isDone() || !delivery.stepRunner.isWaiting); // A result still waits for the server.
  }

  /** @param {Delivery} delivery */
  #isOver({ stopReason, stepRunner }) {
    return this.#worker.closed || stopReason === "lease_lost" || stepRunner.isClosed;
  }
}
