/** What a handler is given: the event, its fencing numbers, and the word to stop. */
import { RestanteError } from "./errors.js";
import { jsonBytes, toJsonValue } from "./json_value.js";
import { traceOf } from "./trace.js";

const PROGRESS_LIMIT_BYTES = 4 * 1024;

/** The reason of a delivery's signal; a handler lets it pass. */
export class Stopped extends RestanteError {
  constructor(reason) {
    super(`the work is to stop: ${reason}`);
    this.reason = reason;
  }
}

/**
 * One claimed event in the hands of a handler. Hand `signal` to what can be aborted; in long work of your own look at
 * `stopped`, or call throwIfStopped(). A handler that saw `stopped` and returns nothing is taken to have given
 * up; one that finished nevertheless returns new Ack().
 *
 * `traceparent`: the trace of whoever published the event, null where none is known; in Node the handler's own calls
 * name it, in a page those of client.with({ traceparent }). `links`: what a span of this work is to link to instead of
 * going on with it, as the event comes again.
 *
 * `stopReason`: lease_lost (somebody else may hold the event), lease_expired (no renewal got through in time),
 * cancel_requested (the producer took it back; an ack still wins), shutdown; null while the work may go on.
 */
export class Delivery {
  unsentProgress = null;
  stopReason = null;
  stopSeen = false;
  #abort = new AbortController();
  #clock;
  #deadline = 0;

  constructor(event, { clock }) {
    this.event = event;
    /** The latest progress: from report(), or before that from an earlier attempt. */
    this.progress = event.progress ?? null;
    Object.assign(this, traceOf(event));
    this.#clock = clock;
  }

  /** Aborted, with a Stopped as its reason, when the work is to stop. */
  get signal() {
    return this.#abort.signal;
  }

  /** The event's fencing number: grows with every claim of this event. */
  get generation() {
    return this.event.claim_generation;
  }

  /** For the resource behind the ordering key: grows with every claim in that key. */
  get fence() {
    return this.event.fence ?? null;
  }

  /** What is left of the lease by this machine's clock; renewals have moved it on. */
  get leaseRemainingMs() {
    return Math.max(0, Math.round((this.#deadline - this.#clock.now()) * 1000));
  }

  get stopped() {
    this.stopSeen ||= this.stopReason !== null;
    return this.stopReason !== null;
  }

  /** For the runner: not even a settle is to be tried again (after a cancel, an ack is). */
  get mustStop() {
    return this.stopReason !== null && this.stopReason !== "cancel_requested";
  }

  throwIfStopped() {
    if (this.stopped) throw new Stopped(this.stopReason);
  }

  /**
   * Record progress for the producer's receipt and for the next attempt of the event. It is sent with the next renewal,
   * or before the event is settled. Throws a TypeError unless it is a JSON object, and a RangeError above 4 KiB.
   */
  report(progress) {
    const plain = toJsonValue(progress, "progress");
    if (plain === null || typeof plain !== "object" || Array.isArray(plain)) {
      throw new TypeError(`progress must be a JSON object, not ${Array.isArray(plain) ? "an array" : typeof progress}`);
    }
    const size = jsonBytes(plain);
    if (size > PROGRESS_LIMIT_BYTES) {
      throw new RangeError(
        `progress has ${size} bytes, and the limit is ${PROGRESS_LIMIT_BYTES}; store large state in the agent's memory`,
      );
    }
    this.progress = this.unsentProgress = plain;
  }

  /** For the runner. A lost lease is said even after a milder reason. */
  stop(reason) {
    if (this.stopReason !== null && !["lease_lost", "lease_expired"].includes(reason)) return;
    this.stopReason = reason;
    this.#abort.abort(new Stopped(reason));
  }

  /** For the runner: the lease now lasts until `deadline`. */
  extend(deadline) {
    this.#deadline = deadline;
  }
}
