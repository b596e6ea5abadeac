/** delivery.step(): functions that run once for an event. `delivery.event.steps` holds their results by name. */

import { jsonSize, toJsonValue } from "../encoding.js";
import * as errors from "../errors.js";
import { quote } from "../escape.js";
import { checkFunction } from "../handler_options.js";
import { PROXY_LIMIT } from "../http.js";
import { copyJson } from "../json.js";
import { Failures } from "./failures.js";
import { listCauses, operationOf, Reject } from "./outcomes.js";

/**
 * @import { Call } from "./calls.js"
 * @import { HandlerRun } from "./handler_run.js"
 * @import { FinishedStep, SdkError } from "../types.js"
 */

const MAX_STEPS = 1000;

/** The steps of one run. It gives each result to the run's StepStore. */
export class Steps {
  /** Whether this run has saved a step. */
  hasSaved = false;
  #run;
  #delivery;
  #usedNames = new Set();
  /** The names of the saved and the unfinished steps, which count towards the limit. */
  #countedNames;
  #caught;

  /** @param {HandlerRun} run */
  constructor(run) {
    this.#run = run;
    this.#delivery = run.delivery;
    this.#countedNames = new Set(Object.keys(run.delivery.event.steps ?? {}));
    this.#caught = new Failures(run.delivery.event.steps ?? {});
  }

  /** @param {Call} call */
  async run(call, work) {
    const run = this.#run;
    const { name } = call;
    run.reserveName(call, "step", this.#usedNames);
    const savedError = this.#caught.findSaved(name);
    if (savedError) throw this.#fail(call, savedError);
    try {
      checkFunction(`The second argument of the step ${quote(name)}`, work);
      if (!this.#isSaved(name)) await this.#prepare(name);
      // A resumed lease comes with the server's steps.
      if (this.#isSaved(name)) return this.#readSaved(name);
      if (run.interruption) throw run.interruption.error;
      this.#throwIfStopped();
    } catch (error) {
      throw run.interrupt(call, error);
    }
    const result = await this.#callFunction(call, work);
    await this.#save(name, result).catch((error) => Promise.reject(run.interrupt(call, error)));
    return this.#readSaved(name);
  }

  #isSaved(name) {
    return Object.hasOwn(this.#delivery.event.steps ?? {}, name);
  }

  #readSaved(name) {
    return copyJson(this.#delivery.event.steps[name]);
  }

  async #prepare(name) {
    const { store, calls } = this.#run;
    if (this.#countedNames.add(name).size > MAX_STEPS) throw new Reject(describeLimit(name));
    // A shutdown could cut off a new step, so the handler stops between two steps.
    if (store.isStopping && !calls.running.size) this.#delivery.stop("shutdown");
    this.#throwIfStopped();
    await store.prepare(this.#delivery);
  }

  #throwIfStopped() {
    const { stopReason } = this.#delivery;
    if (stopReason !== null || this.#run.isClosed) throw new errors.Stopped(stopReason ?? "lease_lost");
  }

  /** @param {Call} call */
  async #callFunction(call, work) {
    const run = this.#run;
    run.questions.redriven = null;
    let result;
    try {
      result = await run.calls.runFunction(call, work);
    } catch (error) {
      if (call.halt === "waiting") return run.suspend(call);
      // A library may report an abort with any error.
      if (this.#delivery.stopReason !== null) run.interrupt(call, new errors.Stopped(this.#delivery.stopReason));
      throw this.#fail(call, error);
    }
    if (call.halt === "waiting") return run.suspend(call);
    if (call.halt) throw run.interruption.error;
    if (call.isIncomplete) throw new errors.Stopped(this.#delivery.stopReason ?? "lease_lost");
    return result;
  }

  /**
   * Let the handler call a failed step again, with the calls in its function. Return `error`.
   * @param {Call} call
   */
  #fail({ name, nameReleases }, error) {
    if (!operationOf(error)) this.#caught.record(name, error);
    this.#usedNames.delete(name);
    if (!this.#isSaved(name)) this.#countedNames.delete(name);
    for (const release of nameReleases) release();
    return error;
  }

  /** Save the errors that steps have thrown so far, because a question follows. Return null if there are no new ones. */
  keepCaughtErrors() {
    const step = this.#caught.keep(this.#delivery.event.steps ?? {});
    return step && this.#save(step.name, step.result);
  }

  /** Let a retry repeat the steps whose saved errors have left the handler as `error`. */
  async forgetUncaught(error) {
    const step = this.#caught.forget(listCauses(error), Object.values(this.#delivery.event.answers ?? {}));
    if (step) await this.#save(step.name, step.result);
  }

  async #save(name, returned) {
    const { store, questions, isClosed } = this.#run;
    if (isClosed) this.#throwIfStopped();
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
      isStored = await store.save(this.#delivery, { name, result });
    } catch (error) {
      if (!(error instanceof errors.ApiError)) throw error;
      throw this.#reject(name, describeRefusal({ name, result }, error), error);
    }
    if (!isStored) this.#throwIfStopped();
    this.hasSaved = true;
    this.#delivery.earlierReleases = 0;
    questions.redriven = null;
    if (this.#isSaved(name)) return;
    const { event } = this.#delivery;
    event.steps ??= {};
    // An assignment would not store the name __proto__.
    Object.defineProperty(event.steps, name, { value: result, enumerable: true, writable: true, configurable: true });
  }

  /** Return a Reject. The sender can read its reason, so only the log has `cause`, which can name keys of the result. */
  #reject(name, reason, cause) {
    this.#run.warn("A step's result cannot be saved", name, cause?.message);
    return new Reject(reason);
  }
}

const describeLimit = (name) =>
  `step_invalid: The step ${quote(name)} exceeds the limit, because an event can have at most 1,000 steps. ` +
  "Do more work in each step, or split the work into several events.";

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
  if (error.errors?.some(({ pointer }) => pointer === "/step/name")) return describeLimit(name);
  if (!(error instanceof errors.PayloadTooLarge)) {
    return (
      `step_invalid: The server refused the step ${quote(name)} (${error.slug}). Return a simpler result, or store ` +
      "it elsewhere and return its URL. The agent's log has the details."
    );
  }
  // Without a pointer, limit_bytes is the limit for the request body, which would mislead the reader.
  const bytes = error.member("pointer") && error.member("limit_bytes");
  const limit = bytes ? `${bytes} bytes` : "8 MiB";
  const cause =
    error.slug === PROXY_LIMIT
      ? "A proxy refuses requests of that size."
      : `Together with the event's other steps, questions and answers, it can have ${limit}.`;
  return (
    `step_too_large: The result of the step ${quote(name)} has ${jsonSize(result)} bytes. ${cause} ` +
    "Return a smaller result, or store it elsewhere and return its URL."
  );
}
