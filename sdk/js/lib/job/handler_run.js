/**
 * One run of a handler, in a worker, a receiver or a test. steps.js and questions.js interrupt the run when they refuse
 * a call or lack an answer. The first interruption decides the outcome, whatever the handler then returns or throws.
 */

import * as errors from "../errors.js";
import { quote } from "../escape.js";
import { platform } from "../platform.js";
import { CallPromise, CallTracker } from "./calls.js";
import {
  Ack,
  buildRelease,
  findFailedQuestion,
  leaseOutcome,
  outcomeOfError,
  outcomeOfResult,
  Reject,
} from "./outcomes.js";
import { Questions } from "./questions.js";
import { Steps } from "./steps.js";

/**
 * @import { Call } from "./calls.js"
 * @import { Delivery } from "./delivery.js"
 * @import { AgentOptions, Ending, Handler, Log, Outcome, StepStore } from "../types.js"
 */

export const MAX_NAME_LENGTH = 100;
/** An interrupted handler that still makes calls after this many refusals or seconds may be retrying forever. */
const MAX_REFUSALS = 1000;
const MAX_REFUSAL_SECONDS = 1;

export function currentDelivery() {
  const delivery = platform.handlerContext.getStore();
  if (delivery) return delivery;
  throw new errors.ConfigurationError(
    "currentDelivery() works only while a handler runs, and needs AsyncLocalStorage. In a unit test, use runHandler().",
  );
}

/** Implements delivery.step() and delivery.ask(), and derives the outcome of the run. */
export class HandlerRun {
  hasHandlerEnded = false;
  /** Set once the outcome is decided. No function starts and nothing is saved afterwards. */
  isClosed = false;
  /** @type {{error: unknown, outcome?: Outcome, at: number} | null} */
  interruption = null;
  calls = new CallTracker(() => this.#onChange());
  #refusals = 0;
  #isAbandoned = false;
  /** The calls that were not awaited when they failed. */
  #failures = [];
  /** execute() sets this to a test for the end of its current wait. */
  #onChange = () => {};

  /**
   * @param {Delivery} delivery
   * @param {StepStore} store
   */
  constructor(delivery, store) {
    this.delivery = delivery;
    this.store = store;
    this.steps = new Steps(this);
    this.questions = new Questions(this);
  }

  /** Whether steps are unfinished, and all of them only wait for the server. */
  get isSaving() {
    return this.calls.busy.size > 0 && this.calls.running.size === 0;
  }

  /**
   * Call the handler and wait for its steps. Return the outcome, which is null if there is nothing to send, and the
   * result or error that it comes from. A question comes from neither.
   * @param {Handler} handler
   * @param {AgentOptions["outageErrors"]} [outageErrors]
   * @param {Log} [log]
   * @returns {Promise<Ending & {outcome: Outcome | null}>}
   */
  async execute(handler, outageErrors, log = this.store.log) {
    const ending = await this.#waitForHandler(handler);
    this.hasHandlerEnded = true;
    const own = ending && !this.interruption ? this.#addOutcome(ending, outageErrors, log) : null;
    await this.#waitForSteps();
    // If this fails, the next run tries it again.
    if (ending && "error" in ending) await this.steps.forgetUncaught(ending.error).catch(() => {});
    this.isClosed = true;
    const pending = !this.interruption && this.questions.pending;
    // A question that has failed came before the pending one, which would make its failure final.
    const hasFailedQuestion = own?.outcome instanceof Reject && findFailedQuestion(own.error);
    if (pending && !hasFailedQuestion) return { outcome: buildRelease({ ask: pending }) };
    let decided = this.interruption ? this.#addOutcome(this.interruption, [], log) : own;
    const ignored = this.#failures.find(({ call }) => !call.isAwaited);
    if (ignored && leaseOutcome(decided.outcome) instanceof Ack) decided = this.#addOutcome(ignored, outageErrors, log);
    const ask = leaseOutcome(decided.outcome) instanceof Reject && this.questions.redriven;
    return ask ? { outcome: buildRelease({ ask }) } : decided;
  }

  /**
   * Return how the handler has ended, or null if it cannot go on.
   * @param {Handler} handler
   * @returns {Promise<Ending | null>}
   */
  #waitForHandler(handler) {
    const { delivery, calls, questions } = this;
    const isStuck = () => (questions.pending !== null || this.#isAbandoned) && calls.isQuiet;
    return new Promise((resolve) => {
      // The timer lets the code that awaits a finished step start its next one.
      this.#onChange = () => isStuck() && this.store.clock.sleep(0).then(() => isStuck() && resolve(null));
      platform.handlerContext
        .run(delivery, async () => handler(delivery))
        .then(
          (result) => resolve({ result }),
          (error) => resolve({ error }),
        );
    });
  }

  /** Give the unfinished steps of a handler that has ended time to be saved. */
  async #waitForSteps() {
    const { calls } = this;
    const finished = new Promise((resolve) => (this.#onChange = () => calls.isIdle && resolve(null)));
    if (calls.isIdle) return;
    await this.store.waitForSteps(this.delivery, finished);
    if (calls.isIdle) return;
    for (const { name } of calls.busy) this.warn("A step has outlived its handler, and is not saved", name);
  }

  /**
   * @param {Ending} ending
   * @param {AgentOptions["outageErrors"]} outageErrors
   * @param {Log} log
   */
  #addOutcome(ending, outageErrors, log) {
    const { delivery } = this;
    if ("error" in ending) {
      return { ...ending, outcome: ending.outcome ?? outcomeOfError(delivery, ending.error, log, outageErrors) };
    }
    try {
      return { ...ending, outcome: outcomeOfResult(delivery, ending.result, log) };
    } catch (error) {
      return this.#addOutcome({ error }, outageErrors, log);
    }
  }

  /** @returns {Promise<any>} */
  step(name, work) {
    return this.#start(name, this.hasHandlerEnded, (call) => this.steps.run(call, work));
  }

  ask(name, to, payload, options) {
    const promise = this.#start(name, this.isClosed, (call) => this.questions.ask(call, to, payload, options));
    // Without `await`, the test `decision !== "decline"` would pass.
    const get = () => {
      const error = new TypeError(
        `The question ${quote(String(name))} was not awaited. Write await delivery.ask(...).`,
      );
      this.interruption ??= { error, at: this.store.clock.now() };
      throw error;
    };
    return Object.defineProperty(promise, "decision", { get });
  }

  /**
   * Return the promise of a call. Its failure is never an unhandled rejection, which would end the process.
   * @param {string} name
   * @param {boolean} isLate
   * @param {(call: Call) => Promise<unknown>} perform
   */
  #start(name, isLate, perform) {
    const call = this.calls.begin(name);
    const promise = new CallPromise((resolve, reject) => {
      (isLate || this.interruption ? this.#refuse(call) : perform(call)).then(resolve, reject);
    });
    promise.onAwait = () => this.calls.recordAwait(call);
    Promise.prototype.then
      .call(promise, null, (error) => {
        if (call.isAwaited || call.halt) return;
        this.#failures.push({ call, error });
        this.warn("A step or question failed before the handler awaited it", name, error?.reason ?? error?.message);
      })
      .finally(() => this.calls.end(call));
    return promise;
  }

  /** @param {Call} call */
  async #refuse(call) {
    const { interruption, delivery } = this;
    this.#refusals += 1;
    const isEndless = this.#refusals > MAX_REFUSALS;
    this.#isAbandoned ||= isEndless || this.store.clock.now() > interruption?.at + MAX_REFUSAL_SECONDS;
    if (isEndless || (interruption ? this.isClosed : this.questions.pending)) return this.suspend(call);
    if (interruption) throw this.interrupt(call, interruption.error);
    // The handler has ended, so its own outcome stands.
    for (const step of call.enclosing) step.isIncomplete = true;
    throw new errors.Stopped(delivery.stopReason ?? "lease_lost");
  }

  /**
   * Interrupt the run, and return `error` for the caller to throw.
   * @param {Call} call
   * @param {unknown} error
   * @param {Outcome} [outcome] Default: the outcome of a handler that throws `error`.
   */
  interrupt(call, error, outcome) {
    this.interruption ??= { error, outcome, at: this.store.clock.now() };
    this.calls.halt(call, "interrupted");
    return error;
  }

  /**
   * Return a promise that never settles, so that no `catch` takes the wait for a failure.
   * @param {Call} call
   * @returns {Promise<never>}
   */
  suspend(call) {
    this.calls.halt(call, "waiting");
    return new Promise(() => {});
  }

  /**
   * Check the name of a step or question, and add it to the names of its kind in this run.
   * @param {Call} call
   * @param {"step" | "question"} kind
   * @param {Set<string>} usedNames
   */
  reserveName(call, kind, usedNames) {
    const problem = findNameProblem(call.name);
    if (problem) throw this.interrupt(call, new errors.ConfigurationError(`The name of a ${kind} ${problem}`));
    if (usedNames.has(call.name)) {
      const message =
        `The name ${quote(call.name)} is already used for a ${kind} in this run. Give each ${kind} its own name. ` +
        "In a loop, add the item's ID to the name, or get the list in a step and add the index.";
      throw this.interrupt(call, new errors.ConfigurationError(message), new Reject(`name_reused: ${message}`));
    }
    usedNames.add(call.name);
    for (const step of call.enclosing) step.nameReleases.push(() => usedNames.delete(call.name));
  }

  warn(summary, name, detail) {
    const error = typeof detail === "string" ? ` error=${detail}` : "";
    this.store.log.warn(`${summary} event_id=${this.delivery.event.event_id} name=${quote(String(name))}${error}`);
  }
}

function findNameProblem(name) {
  if (typeof name !== "string") return `must be a string, but its type is ${typeof name}. Pass the name first.`;
  const { length } = [...name];
  if (!length || length > MAX_NAME_LENGTH) return `must have 1 to ${MAX_NAME_LENGTH} characters, but it has ${length}.`;
  return /\p{Surrogate}/u.test(name) ? `must be valid text, but ${quote(name)} has a lone surrogate.` : null;
}
