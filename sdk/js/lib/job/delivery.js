/** The Delivery that a handler receives: a claimed event, with its steps, questions, progress and stop signal. */
import { isObject, jsonSize, omitNulls, toJsonValue } from "../encoding.js";
import * as errors from "../errors.js";
import { isTraceparent } from "../http.js";
import { toProgress } from "../lease_arguments.js";
import { checkNames } from "../options.js";

/**
 * @import { ClaimedEvent, Clock, StopReason } from "../types.js"
 * @import { HandlerRun } from "./handler_run.js"
 */

const MAX_PROGRESS_BYTES = 4 * 1024;
const EVENT_FIELDS = `event_id sequence_number project type title priority correlation_id causation_id hops reply_to
  ordering_key ordering_sequence producer payload status attempts max_attempts created_at available_at not_before
  expires_at corrects redriven schedule claim_generation`.split(/\s+/);

/** Return a run report within the server's limits, so that it cannot fail an ack. Long texts are shortened. */
function checkRun(report) {
  const cut = (text, limit) => text.slice(0, limit).replaceAll(/\p{Surrogate}/gu, "\uFFFD");
  const run = omitNulls(checkNames("run", Object.keys(RUN_FIELDS), report));
  for (const [name, value] of Object.entries(run)) {
    const [type, isValid] = RUN_FIELDS[name];
    if (!isValid(value)) throw new errors.ConfigurationError(`run.${name} must be ${type}.`);
    if (isText(value)) run[name] = cut(value, 200) || undefined;
    if (Array.isArray(value))
      run[name] = value
        .filter(Boolean)
        .slice(0, 20)
        .map((tool) => cut(tool, 100));
  }
  return omitNulls(run);
}

const isText = (value) => typeof value === "string";
const isAmount = (value) => typeof value === "number" && value >= 0 && value <= 1e12;
const COUNT = ["an integer from 0 to 1e12", (value) => Number.isInteger(value) && isAmount(value)];
const RUN_FIELDS = {
  step: ["a string", isText],
  sinceGeneration: COUNT,
  turns: COUNT,
  inputTokens: COUNT,
  outputTokens: COUNT,
  costUsd: ["a number from 0 to 1e12", isAmount],
  sessionId: ["a string", isText],
  deniedTools: ["an array of strings", (value) => Array.isArray(value) && value.every(isText)],
  skipped: ["a boolean", (value) => typeof value === "boolean"],
};

/** A claimed event, as passed to the handler. types/agent.d.ts documents the public members. */
export class Delivery {
  /** @type {StopReason | null} */
  stopReason = null;
  skipped = false;
  // The fields below are for the SDK only.
  /** The agent that handles the event. It is null in a receiver that was given no client. */
  agentId = null;
  /** Never save this, or an event that kills its worker could resume. */
  claimId = null;
  /** Called with 1 when the handler starts to wait for another agent, and with -1 afterwards. */
  onWait = null;
  /** The last Release, Reject, AttemptFailed or Outage that the handler has created. */
  createdOutcome = null;
  /**
   * Set just before the handler is called.
   * @type {HandlerRun | null}
   */
  handlerRun = null;
  unsentProgress = null;
  sentRun = null;
  handlerSawStop = false;
  leaseDeadline = 0;
  earlierReleases;
  /** Whether the lease ran out while the event loop was blocked, or null if it has not run out. */
  hasBlocked = null;
  #controller = new AbortController();
  #clock;
  #run = null;
  #firstGeneration;

  /**
   * @param {ClaimedEvent} event
   * @param {Clock} clock
   */
  constructor(event, clock) {
    this.event = event;
    this.signal = this.#controller.signal;
    this.orderingGap = event.ordering_gap ?? 0;
    this.#firstGeneration = event.claim_generation;
    this.earlierReleases = Math.max(0, event.claim_generation - event.attempts - (event.saved_generation ?? 0));
    this.progress = event.progress ?? null;
    this.traceparent = isTraceparent(event.traceparent) ? event.traceparent : null;
    // A redelivery can come hours later, so it should link to the publisher's trace instead of continuing it.
    const isRedelivery = event.attempts > 1 || event.redriven;
    this.links = isRedelivery && this.traceparent !== null ? [this.traceparent] : [];
    this.#clock = clock;
  }

  // A handler may treat its argument as the event.
  static {
    for (const name of EVENT_FIELDS) {
      Object.defineProperty(Delivery.prototype, name, {
        get() {
          return this.event[name];
        },
      });
    }
  }

  get generation() {
    return this.event.claim_generation;
  }

  get fence() {
    return this.event.fence ?? null;
  }

  get leaseRemainingMs() {
    return Math.max(0, Math.round((this.leaseDeadline - this.#clock.now()) * 1000));
  }

  get stopped() {
    this.handlerSawStop ||= this.stopReason !== null;
    return this.stopReason !== null;
  }

  get run() {
    return this.#run;
  }

  set run(report) {
    const since = this.generation === this.#firstGeneration ? {} : { sinceGeneration: this.#firstGeneration };
    this.#run = report === null ? null : Object.freeze({ ...checkRun(report), ...since });
  }

  /** `run`, unless a renewal has already delivered it. */
  get unsentRun() {
    return this.#run === this.sentRun ? null : this.#run;
  }

  // These two are getters, so that a handler can destructure them.
  get step() {
    return (name, work) => this.handlerRun.step(name, work);
  }

  get ask() {
    return (name, to, payload, options) => this.handlerRun.ask(name, to, payload, options);
  }

  throwIfStopped() {
    if (!this.stopped) return;
    const error = new errors.Stopped(this.stopReason);
    for (const step of this.handlerRun?.calls.listEnclosing() ?? []) this.handlerRun.interrupt(step, error);
    throw error;
  }

  /** Store progress, to be sent with the next renewal or before the event is settled. */
  report(progress) {
    const value = toJsonValue(toProgress(progress), "progress");
    if (!isObject(value)) {
      throw new TypeError(
        `progress must be a text or a JSON object, not ${Array.isArray(value) ? "an array" : typeof progress}.`,
      );
    }
    const size = jsonSize(value);
    if (size > MAX_PROGRESS_BYTES) {
      throw new RangeError(
        `progress has ${size} bytes, and the limit is ${MAX_PROGRESS_BYTES}. Store large state in the agent's memory.`,
      );
    }
    this.progress = this.unsentProgress = value;
  }

  /**
   * Abort the handler's signal (for the worker only). A lost lease overrides any earlier reason.
   * @param {StopReason} reason
   */
  stop(reason) {
    if (this.stopReason !== null && reason !== "lease_lost") return;
    this.stopReason = reason;
    this.#controller.abort(new errors.Stopped(reason));
    this.handlerRun?.calls.notify();
  }
}
