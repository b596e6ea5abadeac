/** Request and reply: send a question, and long-poll for its result until a deadline. Times are in seconds. */
import { isObject, randomId } from "./encoding.js";
import * as errors from "./errors.js";
import { checkNames, checkRange } from "./options.js";
import { toQuestion } from "./publication.js";
import { DEFAULT_PROJECT } from "./requests.js";
import { uniform } from "./timing.js";

/**
 * @import { PublishOptions, WaitOptions } from "../types/client.js"
 * @import { Assignment, Client, Event, JsonObject, Receipt, SdkError } from "./types.js"
 */

const DEFAULT_TIMEOUT_SECONDS = 60;
/** The longest long poll that the server allows. */
const MAX_WAIT_SECONDS = 30;
const MAX_PAUSE_SECONDS = 2;
/** A response may take this long even if the deadline is nearer. */
const MIN_READ_SECONDS = 5;
/** If the deadline passes during a sleep, the network gets this long to come back. */
const WAKE_SECONDS = 30;
const ENDED_STATUSES = ["completed", "quarantined", "cancelled", "expired"];

/**
 * Return the payload of a delivery_report event, or null for any other event.
 * @param {Event} event
 */
export function getDeliveryReport(event) {
  if (event.type !== "delivery_report") return null;
  // An amended report has a member or a service as its producer, so it proves nothing.
  const isUnproven = event.payload?.answered_by && event.producer?.kind !== "server";
  return isUnproven ? { ...event.payload, answered_by: undefined } : event.payload;
}

/**
 * Implement Client.ask(), which types/client.d.ts documents.
 * @param {Client} client
 * @param {string | {capability: string}} to
 * @param {JsonObject} payload
 * @param {WaitOptions & JsonObject} [options]
 */
export function ask(
  client,
  to,
  payload,
  { timeout, signal, requirePerson, idempotencyKey = randomId(), ...fields } = {},
) {
  if (typeof to !== "string" && typeof to?.capability !== "string") {
    throw new errors.ConfigurationError("The first argument must be an agent's name, or { capability }.");
  }
  if (!isObject(payload)) throw new errors.ConfigurationError('payload must be an object, such as { text: "Hello" }.');
  if (requirePerson && typeof to !== "string") {
    throw new errors.ConfigurationError("requirePerson cannot be combined with a capability. Ask an agent by name.");
  }
  const waiter = new Waiter(client, { timeout, signal, requirePerson });
  return waiter.run(async () => {
    if (typeof to !== "string") {
      const assignment = await waiter.send((sender) =>
        sender.assignments.create(payload, { idempotencyKey, ...fields, ...to }),
      );
      return waiter.follow(assignment, assignment.project);
    }
    const question = toQuestion({ ...fields, to, payload });
    const { events } = await waiter.send((sender) => sender.publish(question, { idempotencyKey }));
    // The token of the publish also covers the receipt, which saves a token request.
    return waiter.follow({ event_id: events[0].event_id }, fields.project ?? DEFAULT_PROJECT);
  });
}

/**
 * Implement Client.waitForResult().
 * @param {Client} client
 * @param {string} id
 * @param {WaitOptions & PublishOptions} [options]
 */
export function waitForResult(client, id, options = {}) {
  const { project } = checkNames("waitForResult", ["timeout", "signal", "requirePerson", "project"], options);
  const waiter = new Waiter(client, options);
  /** @type {Partial<Assignment>} */
  const start = id.startsWith("asg_") ? { assignment_id: id, state: "assigned" } : { event_id: id };
  return waiter.run(() => waiter.follow(start, project));
}

/** Sends the requests of one question, and retries them until its deadline. */
class Waiter {
  #client;
  #clock;
  #signal;
  #timeout;
  #deadline;
  #requirePerson;
  #pauses = 0;
  #hasSlept = false;
  #wokeAt = -Infinity;
  #sentAt = -Infinity;

  /**
   * @param {Client} client
   * @param {WaitOptions & PublishOptions} options
   */
  constructor(client, { timeout = DEFAULT_TIMEOUT_SECONDS, signal, requirePerson }) {
    checkRange("timeout, in seconds,", timeout, 0);
    this.#client = client;
    this.#clock = client.core.clock;
    this.#signal = signal;
    this.#timeout = timeout;
    this.#requirePerson = requirePerson;
    this.#deadline = this.#clock.now() + timeout;
  }

  get #remaining() {
    return Math.max(0, this.#deadline - this.#clock.now());
  }

  get #retryUntil() {
    return Math.max(this.#deadline, this.#wokeAt + WAKE_SECONDS);
  }

  /**
   * Return whether to give up after a request, which may have failed. What was read before a sleep is no reason to.
   * @param {SdkError} error
   */
  #isOver(error) {
    const now = this.#clock.now();
    if (this.#hasSlept) {
      this.#hasSlept = false;
      this.#wokeAt = now;
      return false;
    }
    // A process that `listen` has paused sees no step of the clock, but finds that it is late.
    const isLate = now > this.#deadline + (error ? 0 : MAX_PAUSE_SECONDS);
    if (isLate && this.#sentAt < this.#deadline) return false;
    return now >= (error ? this.#retryUntil : this.#deadline);
  }

  /** Run `operation` as a wait of the current handler. Rejects with the signal's reason as soon as it aborts. */
  async run(operation) {
    const signal = this.#signal;
    signal?.throwIfAborted();
    const { delivery } = this.#client.core;
    let onAbort;
    // A token request is shared with other calls, so the signal cannot abort it.
    const aborted = new Promise((_, reject) => (onAbort = () => reject(signal.reason)));
    signal?.addEventListener("abort", onAbort);
    delivery?.onWait?.(1);
    const unsubscribe = this.#clock.onStep?.(() => (this.#hasSlept = true));
    try {
      return await Promise.race([aborted, operation()]);
    } finally {
      unsubscribe?.();
      delivery?.onWait?.(-1);
      signal?.removeEventListener("abort", onAbort);
    }
  }

  /**
   * Call `request` until it succeeds, or throw its last error. It must reuse its idempotency key.
   * @param {(sender: Client) => Promise<any>} request
   */
  async send(request) {
    for (;;) {
      try {
        return await request(this.#createSender(0));
      } catch (error) {
        if (!isRetried(error) || this.#isOver(error)) throw error;
        await this.#pause(error);
      }
    }
  }

  /**
   * Wait until an event or an assignment ends, and return its result. `latest` is its last known state.
   * @param {Partial<Receipt & Assignment>} latest
   * @param {string} project
   */
  async follow(latest, project) {
    let error = null;
    for (let hasAsked = false; isOpen(latest); hasAsked = true) {
      if (hasAsked && this.#isOver(error)) throw this.#createTimeoutError(latest, error);
      const seconds = Math.ceil(Math.min(MAX_WAIT_SECONDS, this.#remaining));
      const [sender, sentAt] = [this.#createSender(seconds), this.#clock.now()];
      const options = { waitSeconds: seconds, project };
      try {
        latest = await (latest.assignment_id
          ? sender.assignments.get(latest.assignment_id, options)
          : sender.receipts.get(latest.event_id, options));
        error = null;
      } catch (caught) {
        if (!isRetried(caught)) throw caught;
        error = caught;
      }
      // A server that is stopping or busy responds without waiting.
      const isEarly = this.#clock.now() - sentAt < seconds / 2;
      if (error || (isEarly && isOpen(latest))) await this.#pause(error);
    }
    const status = latest.state ?? latest.status;
    if (status === "completed") return this.#readResult(latest);
    if (latest.type === "work_assignment" && latest.correlation_id) {
      return this.follow(
        { assignment_id: latest.correlation_id, state: "assigned", event_id: latest.event_id },
        project,
      );
    }
    throw new errors.AskFailed(status, describeFailure(latest), getIds(latest));
  }

  /** @param {Partial<Receipt & Assignment>} completed */
  #readResult(completed) {
    if (!this.#requirePerson) return completed.result ?? null;
    if (!completed.answered_by) throw new errors.AskFailed("unverified", "No person answered it.", getIds(completed));
    return { ...completed.result, answered_by: completed.answered_by };
  }

  /**
   * Return a client for one attempt, which the server may hold for `waitSeconds`.
   * @returns {Client}
   */
  #createSender(waitSeconds) {
    this.#signal?.throwIfAborted();
    this.#sentAt = this.#clock.now();
    const timeout = Math.min(this.#client.core.timeout, Math.max(MIN_READ_SECONDS, this.#remaining - waitSeconds));
    // @ts-expect-error: Importing the class would be a cycle, and `constructor` is typed as a plain function.
    return new this.#client.constructor(this.#client.core.with({ maxRetries: 0, timeout, signal: this.#signal }));
  }

  /**
   * Sleep for the server's Retry-After, or else for a growing time, up to the deadline.
   * @param {SdkError} error
   */
  #pause(error) {
    this.#pauses += 1;
    const seconds = error?.retryAfterSeconds || Math.min(MAX_PAUSE_SECONDS, 0.1 * this.#pauses ** 2);
    const jitter = uniform(this.#client.core.random, 1, 1.25);
    const left = error ? Math.max(0, this.#retryUntil - this.#clock.now()) : this.#remaining;
    return this.#clock.sleep(Math.min(left, seconds * jitter), this.#signal);
  }

  /**
   * @param {Partial<Receipt & Assignment>} latest
   * @param {SdkError} error
   */
  #createTimeoutError(latest, error) {
    const message =
      `${latest.assignment_id ?? latest.event_id} has no result after ${this.#timeout} s. ` +
      `It was not cancelled, so you can fetch the result later.${error ? ` The last request failed: ${error.message}` : ""}`;
    return new errors.AskTimedOut(message, getIds(latest));
  }
}

/** @param {SdkError} error */
const isRetried = (error) => errors.isTransientError(error) || error instanceof errors.IdempotencyInFlight;

/** @param {Partial<Receipt & Assignment>} latest */
const isOpen = (latest) =>
  latest.assignment_id ? latest.state === "assigned" : latest.resumable || !ENDED_STATUSES.includes(latest.status);

/** @param {Partial<Receipt & Assignment>} latest */
const getIds = (latest) => ({ eventId: latest.event_id ?? null, assignmentId: latest.assignment_id ?? null });

/** @param {Partial<Receipt & Assignment>} ended */
function describeFailure(ended) {
  if (ended.assignment_id) return ended.reason ?? ended.routing?.at(-1)?.reason ?? "";
  if (ended.status !== "quarantined") return ended.cancel_reason ?? ended.expiry_reason ?? "";
  const { quarantine_reason, code, message } = ended.last_error ?? {};
  const reason = [...new Set([quarantine_reason, code, message])].filter(Boolean).join(": "); // The first two can be equal.
  return reason.replace(/^rejected: (?=loop(:|$))/, ""); // The agent's own question was stopped.
}
