/** Tracks the unfinished calls of step() and ask() in one run of a handler, and which steps depend on each of them. */
import { platform } from "../platform.js";

/**
 * @import { Holder } from "./held_results.js"
 *
 * @typedef {object} CallOptions What an adapter says about a call of a framework's agent.
 * @property {Holder} [holder] It stands for the agent's run.
 * @property {boolean} [isHeld] Whether the result is held instead of saved.
 * @property {boolean} [skipsFailures] Whether a saved result hides the earlier failures.
 * @property {boolean} [isErrorShown] Whether a model reads the error, so that its copy needs the whole text.
 */

/** One call of step() or ask(). */
export class Call {
  /**
   * "waiting" if the call waits for an answer, or "interrupted". A halted step saves nothing.
   * @type {"waiting" | "interrupted" | null}
   */
  halt = null;
  /** Whether any code has asked for the call's result. */
  isAwaited = false;
  /** Whether a step's function is running. */
  isRunning = false;
  /** Whether a nested step was refused because the handler had ended. */
  isIncomplete = false;
  /** How many calls, of this one and those inside it, wait for the replay of other branches. */
  holds = 0;
  /**
   * The steps and questions that a step's function has called, at any depth.
   * @type {Call[]}
   */
  inner = [];
  /** @type {"step" | "question" | null} Set once the call has its name. */
  kind = null;
  /** @type {{error: unknown} | null} */
  failure = null;
  /** @type {CallOptions} */
  options = {};
  onAwait = () => {};

  /**
   * @param {string} name
   * @param {Call[]} enclosing The innermost step whose function made the call, or all steps that may have made it.
   */
  constructor(name, enclosing) {
    this.name = name;
    this.enclosing = enclosing;
    /** All steps that the call is in, or may be in. The innermost comes first. */
    this.around = platform.stepContext ? enclosing.flatMap((step) => [step, ...step.around]) : enclosing;
    this.parentName = (platform.stepContext && enclosing[0]?.name) || null;
    /** The steps that halt with this call. */
    this.dependents = new Set(enclosing);
  }
}

/** The promise of a call. It reports the code that awaits it. */
export class CallPromise extends Promise {
  onAwait = () => {};

  static get [Symbol.species]() {
    return Promise;
  }

  // biome-ignore lint/suspicious/noThenProperty: `await`, catch() and Promise.all() all call this method.
  then(onFulfilled, onRejected) {
    this.onAwait();
    return super.then(onFulfilled, onRejected);
  }
}

/**
 * Without AsyncLocalStorage, any running function may have made a call. Each of them is then a suspect for a question
 * that waits. The run does not wait for suspects without a limit, because one of them may never end.
 */
export class CallTracker {
  /**
   * The calls that have neither ended nor halted.
   * @type {Set<Call>}
   */
  busy = new Set();
  /**
   * The busy steps whose functions are running.
   * @type {Set<Call>}
   */
  running = new Set();
  #suspects = new Set();
  #questionsWithSuspects = 0;
  #own = new WeakSet();
  /** These are called when a call ends or halts, and when an answer is read. */
  listeners = new Set();

  /** Whether every call that is certain to end has ended. */
  get isQuiet() {
    for (const call of this.busy) if (!call.holds && !this.#suspects.has(call)) return false;
    return true;
  }

  /** Whether the waiting questions account for all remaining calls. */
  get isIdle() {
    if (!this.isQuiet) return false;
    const outer = new Set([...this.busy].flatMap(({ enclosing }) => enclosing));
    return [...this.busy].filter((call) => !outer.has(call)).length <= this.#questionsWithSuspects;
  }

  /** Return the innermost step whose function runs the current code, or else all steps that may run it. */
  listEnclosing() {
    if (!platform.stepContext) return [...this.running];
    let step = platform.stepContext.getStore();
    while (step && !step.isRunning) [step] = step.enclosing; // A function can leave callbacks behind.
    return this.#own.has(step) ? [step] : [];
  }

  /** @param {string} name */
  begin(name) {
    const call = new Call(name, this.listEnclosing());
    for (const step of call.around) step.inner.push(call);
    this.#own.add(call);
    this.busy.add(call);
    return call;
  }

  /** @param {Call} call */
  end(call) {
    for (const calls of [this.busy, this.running, this.#suspects]) calls.delete(call);
    this.notify();
  }

  notify() {
    for (const listener of this.listeners) listener();
  }

  /**
   * Count a call and its steps as idle until `wait` ends, so that no question waits for them.
   * @param {Call} call
   * @param {Promise<unknown>} wait
   */
  async hold(call, wait) {
    for (const held of [call, ...call.around]) held.holds += 1;
    this.notify();
    await wait;
    for (const held of [call, ...call.around]) held.holds -= 1;
  }

  /**
   * Return the result of a step's function.
   * @param {Call} step
   * @param {() => unknown} work
   */
  async runFunction(step, work) {
    step.isRunning = true;
    this.running.add(step);
    try {
      return await (platform.stepContext ? platform.stepContext.run(step, work) : work());
    } finally {
      step.isRunning = false;
      this.running.delete(step);
      this.#suspects.delete(step);
    }
  }

  /**
   * Record that the current code awaits `call`. A step can await a call that was made outside its function.
   * @param {Call} call
   */
  recordAwait(call) {
    call.isAwaited = true;
    call.onAwait();
    for (const step of platform.stepContext ? this.listEnclosing() : []) {
      call.dependents.add(step);
      if (call.halt) this.halt(step, call.halt);
    }
  }

  /**
   * Halt a call and the running steps that depend on it.
   * @param {Call} call
   * @param {Call["halt"]} reason
   */
  halt(call, reason) {
    if (call.halt) return;
    call.halt = reason;
    const steps = [...call.dependents].filter(({ isRunning, halt }) => isRunning && !halt);
    if (reason === "waiting" && !platform.stepContext) {
      for (const step of steps) this.#suspects.add(step);
      if (steps.length) this.#questionsWithSuspects += 1;
    } else {
      for (const step of steps) this.halt(step, reason);
    }
    this.end(call);
  }
}
