/**
 * One run of a handler, in a worker, a receiver or a test. steps.js and questions.js interrupt the run when they refuse
 * a call or lack an answer. The first interruption decides the outcome, whatever the handler then returns or throws.
 */

import * as errors from "../errors.js";
import { quote } from "../escape.js";
import { platform } from "../platform.js";
import { CallPromise, CallTracker } from "./calls.js";
import { listCauses } from "./error_copies.js";
import { Failures } from "./failures.js";
import {
  Ack,
  buildRelease,
  findFailedQuestion,
  leaseOutcome,
  outcomeOfError,
  outcomeOfResult,
  Reject,
  Release,
  Turn,
} from "./outcomes.js";
import { Questions } from "./questions.js";
import { describeChangedError } from "./step_results.js";
import { Steps } from "./steps.js";
import { UnreadAnswers } from "./unread_answers.js";

/**
 * @import { Call, CallOptions } from "./calls.js"
 * @import { Delivery } from "./delivery.js"
 * @import { AgentOptions, Ending, Handler, Log, Outcome, StepStore } from "../types.js"
 */

export const MAX_NAME_LENGTH = 100;
/** An interrupted handler that still makes calls after this many refusals or seconds may be retrying forever. */
const MAX_REFUSALS = 1000;
const MAX_REFUSAL_SECONDS = 1;
/** How long an interrupted run waits for its running steps, because one of them may hang. */
const MAX_WAIT_SECONDS = 3600;
const STOPS_WITH_A_LEASE = [null, "shutdown"];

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
  calls = new CallTracker();
  #refusals = 0;
  #isAbandoned = false;
  #takesQuestions = true;
  /** Whether the handler has returned while a question was giving its answer. */
  #hasLeftQuestion = false;
  /** The calls that were not awaited when they failed. */
  #ignored = [];
  #usedNames = { step: new Set(), question: new Set() };
  /** Each of these rejects a suspended call. */
  #resumptions = [];
  /** Set once the suspended calls are rejected. */
  #stopIgnoring = null;

  /**
   * @param {Delivery} delivery
   * @param {StepStore} store
   */
  constructor(delivery, store) {
    this.delivery = delivery;
    this.store = store;
    this.unread = new UnreadAnswers(this);
    this.failures = new Failures(delivery.event, this.unread.read, this.warn.bind(this));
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
    const own = ending && !this.interruption ? this.#addOutcome(ending, outageErrors, log) : null;
    if (own?.outcome instanceof Ack || own?.outcome instanceof Turn) await this.#checkPath();
    this.hasHandlerEnded = true;
    this.calls.notify();
    await this.#waitForSteps();
    // The branches that a handler has left behind can still replay.
    const hasBranches = this.#hasLeftQuestion || (!completes(own) && this.unread.callCount > 0);
    if (hasBranches && !this.#isWaiting) await this.store.clock.sleep(0);
    this.#takesQuestions = false;
    const ignored = this.#findIgnored();
    const ended = ignored && completes(own) ? this.#addOutcome(ignored, outageErrors, log) : own;
    if (!this.#completes(ended) || !this.steps.held.isEmpty) await this.#saveForNextRun(ended);
    this.isClosed = true;
    this.calls.notify();
    this.#stopIgnoring?.();
    return this.#applyInterruption(ended, log);
  }

  /** @param {(Ending & {outcome: Outcome | null}) | null} own */
  #completes(own) {
    return completes(own) && !this.interruption && !this.questions.pending;
  }

  /** Interrupt a run that is about to complete on another path than the runs before it. */
  async #checkPath() {
    if (this.questions.pending) return;
    // After an error, Promise.all() leaves branches behind although the handler has awaited it.
    const isAsking = [...this.calls.busy].some(({ kind }) => kind === "question");
    this.#hasLeftQuestion = isAsking && !this.failures.hasThrown;
    if (this.delivery.event.answers && !this.store.ignoresAnswers) {
      const refusal = await this.unread.waitToComplete();
      if (refusal && !this.#findIgnored()) this.interrupt(null, refusal);
    }
    if (this.failures.findStrayed()) await this.checkCopies(null).catch(() => {}); // The interruption is recorded.
  }

  /**
   * Interrupt a run that is about to act on another path than that of an error's original.
   * @param {Call | null} call
   */
  async checkCopies(call) {
    const { failures, calls, store, delivery } = this;
    if (!failures.findStrayed()) return;
    // The branch that has got the copy may still be on its way.
    const wait = this.waitUntil(() => !failures.findStrayed(), store.getGraceSeconds(delivery));
    await (call ? calls.hold(call, wait) : wait);
    if (!failures.findStrayed()) return;
    this.throwIfStopped(call);
    throw this.interrupt(call, new Reject(describeChangedError(failures.findStrayed())));
  }

  /**
   * Save the failures and the held results that the next run needs, or a copy of the event.
   * @param {(Ending & {outcome: Outcome | null}) | null} own
   */
  async #saveForNextRun(own) {
    const { interruption, delivery } = this;
    const { pending } = this.questions;
    if (own?.outcome && !completes(own) && !interruption) {
      const causes = listCauses("error" in own ? own.error : own.result);
      this.failures.askForRetry(causes, null, !pending && delivery.stopReason === null);
      if (leaseOutcome(own.outcome) instanceof Reject && !this.store.isTest) this.failures.deferUntilRedrive();
    }
    if (!STOPS_WITH_A_LEASE.includes(delivery.stopReason)) return;
    this.steps.held.end(null, !this.#completes(own));
    try {
      await this.steps.saveFailures(Boolean(pending) || interruption?.error instanceof Release);
    } catch (error) {
      if (this.#isWaiting) this.interruption = null; // Without its failures, the next run could miss the question.
      this.interrupt(null, error);
    }
  }

  /**
   * Return what to send. The handler's own outcome cannot undo an interruption.
   * @param {(Ending & {outcome: Outcome | null}) | null} own
   * @param {Log} log
   */
  #applyInterruption(own, log) {
    const { pending, redriven } = this.questions;
    // A question that has failed came before the pending one, which would make its failure final.
    const hasFailedQuestion = own?.outcome instanceof Reject && findFailedQuestion(own.error);
    if (this.#isWaiting && !hasFailedQuestion) return { outcome: buildRelease({ ask: pending }) };
    const decided = this.interruption && !this.#isWaiting ? this.#addOutcome(this.interruption, [], log) : own;
    const ask = leaseOutcome(decided.outcome) instanceof Reject && redriven;
    return ask ? { outcome: buildRelease({ ask }) } : decided;
  }

  /** Return the failure of a call that nothing has awaited. */
  #findIgnored() {
    return this.#ignored.find(({ isAwaited }) => !isAwaited)?.failure;
  }

  /** Whether a question is the run's first interruption. */
  get #isWaiting() {
    return this.questions.pending !== null && (!this.interruption || this.#stopIgnoring !== null);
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
      let isWatching = false;
      calls.listeners.add(() => {
        // The timer lets the code that awaits a finished step start its next one.
        if (isStuck()) this.store.clock.sleep(0).then(() => isStuck() && resolve(null));
        else if (questions.pending !== null && !isWatching) {
          isWatching = true;
          this.#freeLocks();
        }
      });
      platform.handlerContext
        .run(delivery, async () => handler(delivery))
        .then(
          (result) => resolve({ result }),
          (error) => resolve({ error }),
        );
    });
  }

  /** After a lease, reject the calls that wait for an answer, because a running step may wait for a lock that they hold. */
  async #freeLocks() {
    await this.waitUntil(() => this.isClosed, this.store.getGraceSeconds(this.delivery));
    if (this.isClosed || this.calls.isQuiet || this.interruption || this.delivery.stopReason !== null) return;
    const error = Object.assign(new Error("The run ends here, and waits for an answer."), { name: "Waiting" });
    this.#stopIgnoring = platform.ignoreRejection(error);
    this.interrupt(null, error);
    for (const reject of this.#resumptions) reject(error);
  }

  /** Give the unfinished steps of a handler that has ended time to be saved: a lease, or longer after an interruption. */
  async #waitForSteps() {
    const { calls, store, delivery } = this;
    const waitFor = async (isDone, seconds) => {
      if (isDone()) return;
      const finished = new Promise((resolve) => calls.listeners.add(() => isDone() && resolve(null)));
      await store.waitForSteps(delivery, finished, seconds);
    };
    // A machine that sleeps uses up only one of these minutes.
    const minutes = this.interruption || this.questions.pending ? MAX_WAIT_SECONDS / 60 : 0;
    for (let minute = 0; minute < minutes && !calls.isQuiet; minute += 1) await waitFor(() => calls.isQuiet, 60);
    await waitFor(() => calls.isIdle, store.getGraceSeconds(delivery));
    if (calls.isIdle) return;
    for (const { name } of calls.busy) this.warn("A step has outlived its handler, and is not saved", name);
  }

  /**
   * Wait for a condition that `calls.notify` announces, but not beyond a stop or `seconds`. Return whether it holds.
   * @param {() => boolean} isDone
   * @param {number} seconds
   */
  async waitUntil(isDone, seconds) {
    if (isDone()) return true;
    const controller = new AbortController();
    const check = () => (isDone() || this.delivery.stopReason !== null) && controller.abort("ended");
    this.calls.listeners.add(check);
    check();
    await this.store.clock.sleep(Math.min(seconds, MAX_WAIT_SECONDS), controller.signal);
    this.calls.listeners.delete(check);
    return isDone();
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
  step(name, work, callOptions = {}) {
    return this.#start(name, callOptions, this.isClosed, (call) => this.steps.perform(call, work));
  }

  ask(name, to, payload, options, callOptions = {}) {
    const perform = (call) => this.questions.ask(call, to, payload, options);
    const promise = this.#start(name, callOptions, !this.#takesQuestions, perform);
    // Without `await`, the test `decision !== "decline"` would pass.
    const get = () => {
      const error = new TypeError(
        `The question ${quote(String(name))} was not awaited. Write await delivery.ask(...).`,
      );
      throw this.interrupt(null, error);
    };
    return Object.defineProperty(promise, "decision", { get });
  }

  /**
   * Return the promise of a call. Its failure is never an unhandled rejection, which would end the process.
   * @param {string} name
   * @param {CallOptions} options
   * @param {boolean} isLate
   * @param {(call: Call) => Promise<unknown>} perform
   */
  #start(name, options, isLate, perform) {
    const call = Object.assign(this.calls.begin(name), { options });
    const promise = new CallPromise((resolve, reject) => {
      (isLate || this.interruption ? this.refuse(call) : perform(call)).then(resolve, reject);
    });
    promise.onAwait = () => this.calls.recordAwait(call);
    Promise.prototype.then
      .call(promise, null, (error) => {
        if (call.isAwaited || call.halt) return;
        call.failure = { error };
        this.#ignored.push(call);
        this.warn("A step or question failed before the handler awaited it", name, error?.reason ?? error?.message);
      })
      .finally(() => this.calls.end(call));
    return promise;
  }

  /**
   * Refuse a call after an interruption, or after the end of the handler.
   * @param {Call} call
   */
  async refuse(call) {
    const { interruption, delivery } = this;
    this.#refusals += 1;
    const isEndless = this.#refusals > MAX_REFUSALS;
    this.#isAbandoned ||= isEndless || this.store.clock.now() > interruption?.at + MAX_REFUSAL_SECONDS;
    if (isEndless || (interruption ? this.isClosed : this.questions.pending)) return this.suspend(call);
    if (interruption) throw this.interrupt(call, interruption.error);
    if (this.#hasLeftQuestion && !this.isClosed) {
      const advice = "Await each branch, for example with for...of in place of forEach().";
      this.interrupt(null, new TypeError(`The handler has returned before its call ${quote(call.name)}. ${advice}`));
      return this.suspend(call);
    }
    // The handler has ended, so its own outcome stands.
    this.#takesQuestions = false; // This refusal could be the reason for one.
    for (const step of call.around) step.isIncomplete = true;
    throw new errors.Stopped(delivery.stopReason ?? "lease_lost");
  }

  /**
   * Interrupt the run, and return `error` for the caller to throw.
   * @param {Call | null} call
   * @param {unknown} error
   * @param {Outcome} [outcome] Default: the outcome of a handler that throws `error`.
   */
  interrupt(call, error, outcome) {
    this.interruption ??= { error, outcome, at: this.store.clock.now() };
    if (call) this.calls.halt(call, "interrupted");
    this.calls.notify();
    return error;
  }

  /** @param {Call | null} call */
  throwIfStopped(call) {
    const { stopReason } = this.delivery;
    if (stopReason !== null || this.isClosed)
      throw this.interrupt(call, new errors.Stopped(stopReason ?? "lease_lost"));
  }

  /**
   * Return a promise that only `freeLocks` settles, so that no `catch` takes the wait for a failure.
   * @param {Call} call
   * @returns {Promise<never>}
   */
  suspend(call) {
    this.calls.halt(call, "waiting");
    return new Promise((_, reject) => this.#resumptions.push(reject));
  }

  /**
   * Check the name of a step or question, and add it to the names of its kind in this run.
   * @param {Call} call
   * @param {"step" | "question"} kind
   */
  begin(call, kind) {
    const usedNames = this.#usedNames[kind];
    const problem = findNameProblem(call.name);
    if (problem) throw this.interrupt(call, new errors.ConfigurationError(`The name of a ${kind} ${problem}`));
    if (usedNames.has(call.name)) {
      const message =
        `The name ${quote(call.name)} is already used for a ${kind} in this run. Give each ${kind} its own name. ` +
        "In a loop, add the item's ID to the name, or get the list in a step and add the index.";
      throw this.interrupt(call, new errors.ConfigurationError(message), new Reject(`name_reused: ${message}`));
    }
    usedNames.add(call.name);
    call.kind = kind;
    this.failures.noteCall(call);
    this.unread.callCount += 1;
    this.calls.notify();
  }

  /** @param {Call[]} calls */
  releaseNames(calls) {
    for (const { kind, name } of calls) this.#usedNames[kind]?.delete(name);
  }

  warn(summary, name, detail) {
    const error = typeof detail === "string" ? ` error=${detail}` : "";
    this.store.log.warn(`${summary} event_id=${this.delivery.event.event_id} name=${quote(String(name))}${error}`);
  }
}

const completes = (ending) => Boolean(ending) && leaseOutcome(ending.outcome) instanceof Ack;

function findNameProblem(name) {
  if (typeof name !== "string") return `must be a string, but its type is ${typeof name}. Pass the name first.`;
  const { length } = [...name];
  if (!length || length > MAX_NAME_LENGTH) return `must have 1 to ${MAX_NAME_LENGTH} characters, but it has ${length}.`;
  return /\p{Surrogate}/u.test(name) ? `must be valid text, but ${quote(name)} has a lone surrogate.` : null;
}
