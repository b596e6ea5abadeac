/**
 * The second rule: no run gets past a refusal that it has not read.
 *
 * Changed code, a flag or a race can make a later run miss a question. Until the run has read every answer that could
 * forbid something, it starts no step, asks nothing new and cannot complete. Such a call waits, because another branch
 * may be on its way to the question.
 */
import { quote } from "../escape.js";
import { Reject } from "./outcomes.js";

/**
 * @import { Call } from "./calls.js"
 * @import { HandlerRun } from "./handler_run.js"
 */

/** How long to wait for a branch that only replays, where nothing else depends on that branch. */
const BRIEF_SECONDS = 1;
/** How long a call waits for a step that works on its way to the question. */
const MAX_LEASES = 10;

/** The answers that a run has not read. A refusal inside a saved step holds up nothing. */
export class UnreadAnswers {
  /** The names of the answers that the run has read, in that order. */
  read = [];
  /** How many steps and questions the run has called. */
  callCount = 0;
  #run;
  #answers;
  #unread;
  #inside = new Map();
  #saved;
  #refusals;
  /** The refusals that the handler has got. */
  #reached = new Set();
  /** Those that it has not looked at, and that no step has followed. */
  #received = new Set();
  /** A test's calls have not waited for these. */
  #owed = [];

  /** @param {HandlerRun} run */
  constructor(run) {
    const { answers, steps } = run.delivery.event;
    this.#run = run;
    this.#answers = new Map(Object.entries(answers ?? {}));
    this.#unread = new Set(this.#answers.keys());
    for (const [name, { step, enclosing_steps: enclosing = step ? [step] : [] }] of this.#answers) {
      for (const outer of enclosing) this.#inside.set(outer, [...this.listInside(outer), name]);
    }
    this.#saved = new Set(Object.keys(steps ?? {}).flatMap((step) => this.listInside(step)));
    this.#refusals = this.listUnsaved().filter((name) => isRefusal(this.#answers.get(name)));
  }

  /** Note that the run has got these answers, or the result of a step that has got them. */
  markRead(names) {
    for (const name of names) {
      this.read.push(name);
      this.#unread.delete(name);
      this.#received.delete(name);
      this.#run.calls.notify();
    }
  }

  /**
   * Return an answer for the handler. A refusal counts as read once its decision or value is, because `if (answer)`
   * would pass. Code that gets several answers and then decides need not read them all.
   */
  async watch(name, answer) {
    if (this.#refusals.includes(name)) {
      await this.#run.store.clock.sleep(0); // No other branch reads its answer while this one is handed over.
      this.#reached.add(name);
      this.#received.add(name);
      this.#run.calls.notify();
    } else this.markRead([name]);
    for (const field of this.listUnread().length ? ["decision", "value"] : []) {
      const set = (value) => Object.defineProperty(answer, field, { value, writable: true });
      const value = answer[field];
      const get = () => {
        this.markRead(this.listUnread([name, ...this.#received]));
        return value;
      };
      Object.defineProperty(answer, field, { get, set });
    }
    return answer;
  }

  /** Return the unread answers among `names`, or among the refusals. */
  listUnread(names = this.#refusals) {
    return names.filter((name) => this.#unread.has(name));
  }

  /** Return the answers whose questions were asked inside a step. */
  listInside(step) {
    return this.#inside.get(step) ?? [];
  }

  /** Return the answers that are not inside a saved step. */
  listUnsaved() {
    return [...this.#answers.keys()].filter((name) => !this.#saved.has(name));
  }

  /** Return the answers inside a step that the run has read. */
  listReached(step) {
    return this.listInside(step).filter((name) => !this.#unread.has(name));
  }

  /**
   * Wait until a new step may start. A step around an unread question may start at once.
   * @param {Call} call
   * @param {string[]} retryAfter
   */
  async waitToStart(call, retryAfter) {
    this.#received.clear(); // Reading another answer no longer counts for them.
    const unread = this.listUnread([...this.#refusals, ...retryAfter]);
    if (unread.some((name) => this.#mayEnclose(call.name, name))) return;
    await this.wait(call, unread, `start the step ${quote(call.name)}`);
  }

  /**
   * Return the wait before a new question, or null. The handler can collect answers before it looks at them.
   * @param {Call} call
   */
  waitToAsk(call) {
    const isReached = (name) => this.#reached.has(name);
    const names = this.#run.store.ignoresAnswers ? [] : this.listUnread([...this.#refusals, ...this.#owed]);
    return names.every(isReached) ? null : this.#hold(call, names, `ask the question ${quote(call.name)}`, isReached);
  }

  /**
   * Wait until a step may be saved, which would make the answers inside it count as read.
   * @param {Call} call
   */
  waitToFinish(call) {
    const inside = this.listUnread().filter((name) => this.listInside(call.name).includes(name));
    return this.wait(call, inside, `finish the step ${quote(call.name)}`);
  }

  /** Return the Reject for a run that is about to complete without having read a refusal, or null. */
  async waitToComplete() {
    const listUnread = () => this.listUnread([...this.#refusals, ...this.#owed]);
    await this.#run.waitUntil(() => !listUnread().length, BRIEF_SECONDS);
    return listUnread().length ? refuse(listUnread()[0], "complete the event") : null;
  }

  /**
   * Wait until these answers are read. A test only has to read them before its run ends.
   * @param {Call} call
   * @param {string[]} names
   * @param {string} action
   */
  async wait(call, names, action) {
    if (this.#run.store.isTest) this.#owed.push(...names);
    else if (names.length) await this.#hold(call, names, action, () => false);
  }

  /**
   * Wait until these answers are read. After a lease without a call, refuse `action`.
   * @param {Call} call
   * @param {string[]} names
   * @param {string} action
   * @param {(name: string) => boolean} isEnough Whether an answer need not be read.
   */
  async #hold(call, names, action, isEnough) {
    const run = this.#run;
    const listAwaited = () => this.listUnread(names).filter((name) => !isEnough(name));
    const isOver = () => run.interruption !== null || run.hasHandlerEnded || !listAwaited().length;
    for (let idleLeases = 0; listAwaited().length; ) {
      const count = this.callCount;
      await run.calls.hold(call, run.waitUntil(isOver, run.store.getGraceSeconds(run.delivery)));
      if (run.interruption || run.hasHandlerEnded) return run.refuse(call);
      run.throwIfStopped(call);
      idleLeases = count === this.callCount ? idleLeases + 1 : 0;
      const unread = listAwaited();
      if (unread.length && idleLeases >= (this.#isApproached(call, unread) ? MAX_LEASES : 1)) {
        throw run.interrupt(call, refuse(unread[0], action));
      }
    }
  }

  #mayEnclose(step, name) {
    const answer = this.#answers.get(name);
    return Boolean(answer.step && !answer.enclosing_steps) || this.listInside(step).includes(name);
  }

  /**
   * Return whether a step around one of these questions is still working.
   * @param {Call} call
   * @param {string[]} names
   */
  #isApproached({ around }, names) {
    const busy = [...this.#run.calls.running].filter((step) => !step.holds && !around.includes(step));
    return busy.some((step) => names.some((name) => this.#mayEnclose(step.name, name)));
  }
}

/** Return whether a question has ended with anything but an acceptance or an agent's result. */
const isRefusal = ({ status, question, answered_by: person, result }) =>
  status !== "completed" || question === null || Boolean(person && result?.decision !== "accept");

const refuse = (question, action) =>
  new Reject(
    `answer_unread: The handler tried to ${action} before it had read the decision of the question ` +
      `${quote(question)}, which may forbid that. If its code has changed, restore the code that reaches this question ` +
      "first, and redrive the event. Otherwise, it has thrown the error of a step that failed before the question, makes " +
      "a choice outside a step, or reaches its questions in an order that depends on timing. Amend and redrive starts " +
      "the job afresh, and so repeats its steps.",
  );
