/** delivery.step(): functions that run once for an event. `delivery.event.steps` holds their results by name. */
import { toJsonValue } from "../encoding.js";
import * as errors from "../errors.js";
import { quote } from "../escape.js";
import { checkFunction } from "../handler_options.js";
import { copyJson } from "../json.js";
import { platform } from "../platform.js";
import { listCauses, rebuildError } from "./error_copies.js";
import { isFailure, PREFIX } from "./failures.js";
import { HeldResults } from "./held_results.js";
import { operationOf, Reject } from "./outcomes.js";
import { SaveQueue } from "./save_queue.js";
import { describeInvalid, describeLimit, describeRefusal, MAX_STEPS } from "./step_results.js";

/**
 * @import { Call } from "./calls.js"
 * @import { HandlerRun } from "./handler_run.js"
 * @import { Holder } from "./held_results.js"
 * @import { FinishedStep, StepGroup } from "../types.js"
 */

/** Runs, saves and replays the steps of one run. It gives each result to the run's StepStore. */
export class Steps {
  /** Whether this run has saved a result or a row of failures. */
  hasSaved = false;
  held = new HeldResults((step) => this.#require(this.#saveResult(step, true)));
  #queue = new SaveQueue(
    (group) => this.#store(group),
    (step, error) => this.#reject(step.name, describeRefusal(step, error), error),
  );
  #run;
  #delivery;
  /** The names of the saved and the unfinished steps, which count towards the limit. */
  #countedNames;
  /** The saves of the rows of failures and of the held results, for which a new step waits. */
  #saving = Promise.resolve();
  #turns = [];

  /** @param {HandlerRun} run */
  constructor(run) {
    this.#run = run;
    this.#delivery = run.delivery;
    this.#countedNames = new Set(
      Object.keys(run.delivery.event.steps ?? {}).filter((name) => !name.startsWith(PREFIX)),
    );
  }

  /**
   * Return a step's result.
   * @param {Call} call
   */
  async perform(call, work) {
    const { failures, unread } = this.#run;
    const { name } = call;
    const { holder, isHeld, skipsFailures } = call.options;
    this.#run.begin(call, "step");
    const entry = failures.find(call);
    if (isFailure(entry) && !(skipsFailures && this.isSaved(name))) {
      const inside = unread.listInside(name);
      unread.markRead(inside.filter((question) => entry.after?.includes(question) ?? true));
      await this.#waitForTurn(entry.order ?? 0);
      throw this.#fail(call, rebuildError(entry));
    }
    try {
      checkFunction(`The second argument of the step ${quote(name)}`, work);
    } catch (error) {
      throw this.#run.interrupt(call, error);
    }
    if (!this.isSaved(name)) await this.#prepare(call, entry.retry ?? []);
    // A resumed lease comes with the server's steps.
    let result;
    if (!this.isSaved(name)) {
      const returned = await this.#callFunction(call, work);
      await unread.waitToFinish(call);
      await this.#interrupting(call, async () => {
        result = this.#toResult(name, returned);
        this.held.end(call, false);
        if (!isHeld) return this.#saveResult({ name, result }, false);
        await this.saveFailures();
        this.held.add(holder, { name, result });
      });
    }
    failures.keep(isHeld ? [] : [name, ...this.#listInnerSteps(call)]);
    unread.markRead(unread.listInside(name));
    return copyJson(this.isSaved(name) ? this.#delivery.event.steps[name] : result);
  }

  /**
   * Save the held results of an agent's run that has ended well. The run of the handler waits for that, as for a step.
   * @param {Holder} holder
   */
  async saveHeld(holder) {
    const { calls } = this.#run;
    const call = calls.begin("held results");
    this.held.save(holder);
    await this.#interrupting(call, () => this.#saving).finally(() => calls.end(call));
  }

  isSaved(name) {
    return Object.hasOwn(this.#delivery.event.steps ?? {}, name);
  }

  /** Save the next row of failures, if there is one. After an error, no further row is saved, so the log has no gap. */
  saveFailures(hasEnded = false) {
    const row = this.#run.failures.takeRow(hasEnded);
    if (row) this.#require(this.#queue.add(copyJson(row), true));
    return this.#saving;
  }

  /** Throw the copies of parallel calls in their old order, because Promise.all() takes the first. */
  #waitForTurn(order) {
    const release = () => {
      for (const { resolve } of this.#turns.splice(0).sort((a, b) => a.order - b.order)) resolve();
    };
    if (!this.#turns.length) this.#run.store.clock.sleep(0).then(release);
    return new Promise((resolve) => this.#turns.push({ order, resolve }));
  }

  /**
   * Wait until a new step may start.
   * @param {Call} call
   * @param {string[]} retryAfter
   */
  async #prepare(call, retryAfter) {
    const run = this.#run;
    const { store, calls, failures, questions } = run;
    if (run.hasHandlerEnded) {
      run.releaseNames([call]);
      await run.refuse(call);
    }
    this.held.saveBefore(call);
    // A shutdown could cut off a new step, so the handler stops between two steps.
    if (store.isStopping && !calls.running.size) this.#delivery.stop("shutdown");
    await run.unread.waitToStart(call, retryAfter);
    await run.checkCopies(call);
    await this.#interrupting(call, async () => {
      if (this.#countedNames.add(call.name).size > MAX_STEPS) throw new Reject(describeLimit(call.name));
      run.throwIfStopped(call);
      await (failures.isUnsaved(call.name) ? this.saveFailures() : this.#saving);
      await store.prepare(this.#delivery);
      if (run.interruption) throw run.interruption.error;
      run.throwIfStopped(call);
    });
    if (questions.isIgnored) await run.suspend(call); // The answer may forbid this step.
  }

  /**
   * Run the SDK's own part of a step, in which every error interrupts the run.
   * @param {Call} call
   * @param {() => unknown} work
   */
  async #interrupting(call, work) {
    try {
      await work();
    } catch (error) {
      throw this.#run.interrupt(call, error);
    }
  }

  /** @param {Call} call */
  async #callFunction(call, work) {
    const run = this.#run;
    run.questions.redriven = null;
    let result;
    try {
      result = await run.calls.runFunction(call, () => this.#awaitWithInnerCalls(call, work));
    } catch (error) {
      if (call.halt === "waiting" && !run.interruption) return run.suspend(call);
      // A library may report an abort with any error.
      if (this.#delivery.stopReason !== null) run.interrupt(call, new errors.Stopped(this.#delivery.stopReason));
      throw this.#fail(call, error);
    }
    if (call.halt === "waiting" && !run.interruption) return run.suspend(call);
    if (call.halt) throw run.interruption.error;
    if (call.isIncomplete) throw new errors.Stopped(this.#delivery.stopReason ?? "lease_lost");
    return result;
  }

  /**
   * Return a function's result once the calls that it has not awaited have ended, or throw the error of such a call.
   * After the error of an inner step, give its siblings time to end, as after a handler.
   * @param {Call} call
   */
  async #awaitWithInnerCalls(call, work) {
    const run = this.#run;
    const listInner = () => (platform.stepContext ? call.inner : []);
    const isBusy = (inner) => run.calls.busy.has(inner);
    try {
      const result = await work();
      const forgotten = listInner().filter(({ isAwaited }) => !isAwaited);
      await run.waitUntil(() => !forgotten.some(isBusy), Infinity);
      const failed = forgotten.find(({ failure, isAwaited }) => failure && !isAwaited);
      if (!failed) return result;
      failed.isAwaited = true;
      throw failed.failure.error;
    } catch (error) {
      const hasSiblings = listInner().length > 0 && run.failures.findSteps(listCauses(error)).length > 0;
      const { clock } = run.store;
      const deadline = clock.now() + run.store.getGraceSeconds(this.#delivery);
      while (hasSiblings && !call.halt) {
        await clock.sleep(0); // The code that awaits a finished call can make its next one.
        const isQuiet = () => !listInner().some(isBusy);
        if (isQuiet() || !(await run.waitUntil(isQuiet, deadline - clock.now()))) break;
      }
      throw error;
    }
  }

  /**
   * Note a call that has thrown `error`, and return that. The handler can call it again, with the calls inside it.
   * @param {Call} call
   */
  #fail(call, error) {
    const { failures, unread, questions, interruption } = this.#run;
    this.held.end(call, true);
    // The SDK's own error can have caused this one, such as by closing a connection.
    if (!interruption && !call.isIncomplete) {
      const causes = listCauses(error);
      // Without AsyncLocalStorage, only its error shows that a call was inside this one.
      const failed = platform.stepContext ? [] : failures.findSteps(causes);
      const inner = call.inner.map(({ name }) => name).filter((name) => failed.includes(name));
      failures.askForRetry(causes, new Set([...this.#listInnerSteps(call), ...inner]), true);
      const open = questions.pending ? [questions.pending.name] : [];
      failures.record(call, error, [...unread.listReached(call.name), ...open]);
    }
    this.#run.releaseNames([call, ...call.inner]);
    if (!this.isSaved(call.name)) this.#countedNames.delete(call.name);
    return error;
  }

  /** @param {Call} call */
  #listInnerSteps({ inner }) {
    return platform.stepContext ? inner.filter(({ kind }) => kind === "step").map(({ name }) => name) : [];
  }

  #toResult(name, returned) {
    try {
      // Its fields would be saved as a plain object, which completes the event when the handler returns it.
      if (operationOf(returned)) throw new TypeError("result is an outcome. Throw it, or return it from the handler.");
      return copyJson(toJsonValue(returned, "result"));
    } catch (error) {
      throw this.#reject(name, describeInvalid(name, error), error);
    }
  }

  /**
   * Let new steps and the end of the run wait for a save, and get its error.
   * @param {Promise<void>} save
   */
  #require(save) {
    this.#saving = save; // If an earlier one fails, so does this one.
    save.catch(() => {});
  }

  /**
   * @param {FinishedStep} step
   * @param {boolean} isRequired
   */
  async #saveResult(step, isRequired) {
    this.saveFailures(); // The result may belong to their fallback.
    await this.#queue.add(step, isRequired);
    this.#delivery.earlierReleases = 0;
    this.#run.questions.redriven = null;
  }

  /** @param {StepGroup} group */
  async #store(group) {
    const { store, isClosed } = this.#run;
    const isStored = !isClosed && (await store.save(this.#delivery, group));
    if (!isStored) throw new errors.Stopped(this.#delivery.stopReason ?? "lease_lost");
    this.hasSaved = true;
    const { event } = this.#delivery;
    event.steps ??= {};
    for (const { name, result } of group.steps) {
      if (this.isSaved(name)) continue;
      // An assignment would not store the name __proto__.
      Object.defineProperty(event.steps, name, { value: result, enumerable: true, writable: true, configurable: true });
    }
  }

  /** Return a Reject. The sender can read its reason, so only the log has `cause`, which can name keys of the result. */
  #reject(name, reason, cause) {
    this.#run.warn("A step's result cannot be saved", name, cause?.message);
    return new Reject(reason);
  }
}
