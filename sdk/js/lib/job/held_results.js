/**
 * Results that are saved only once something rests on them.
 *
 * A model's response can make its agent's run fail. If it were saved at once, every retry would get it again. So it is
 * held until a step or a question follows it, and is lost if the handler fails first.
 */

/**
 * @import { Call } from "./calls.js"
 * @import { FinishedStep } from "../types.js"
 *
 * @typedef {object} Holder The unsaved results of one agent's run.
 * @property {Call | undefined} scope The step in which the run has started.
 * @property {FinishedStep[]} results
 * @property {boolean} hasFailed Whether the run has thrown an error, which its results may have caused.
 * @property {number} startedAt
 * @property {number} heldAt
 */

/** The held results of one run of a handler. */
export class HeldResults {
  /** @type {Set<Holder>} Those that have results. */
  #holders = new Set();
  #ticks = 0;
  #startSaving;

  /** @param {(step: FinishedStep) => void} startSaving Saves results in the order of its calls. */
  constructor(startSaving) {
    this.#startSaving = startSaving;
  }

  get isEmpty() {
    return this.#holders.size === 0;
  }

  /**
   * Return the holder for an agent's run that starts now.
   * @param {Call | undefined} scope
   * @returns {Holder}
   */
  open(scope) {
    return { scope, results: [], hasFailed: false, startedAt: ++this.#ticks, heldAt: 0 };
  }

  /**
   * @param {Holder} holder
   * @param {FinishedStep} step
   */
  add(holder, step) {
    holder.results.push(step);
    holder.heldAt = ++this.#ticks;
    this.#holders.add(holder);
  }

  /** @param {Holder | undefined} holder */
  save(holder) {
    if (!this.#holders.delete(holder)) return;
    for (const step of holder.results.splice(0)) this.#startSaving(step);
  }

  /**
   * Save the results on which a new step or question can rest.
   * @param {Call} call
   */
  saveBefore(call) {
    for (const holder of this.#holders) if (canSee(call, holder)) this.save(holder);
  }

  /**
   * Save the results inside a step that has ended, or else all. After an error, drop those of the failed runs.
   * @param {Call | null} step
   * @param {boolean} hasError
   */
  end(step, hasError) {
    for (const holder of this.#holders) {
      if (step && holder.scope !== step) continue;
      if (hasError && holder.hasFailed) this.#holders.delete(holder);
      else this.save(holder);
    }
  }
}

/**
 * Return whether a call can depend on a run's results. Another run that was already going on beside it cannot.
 * @param {Call} call
 * @param {Holder} holder
 */
function canSee(call, holder) {
  if (call.options.holder === holder) return !call.options.isHeld;
  const chain = [call, ...call.around];
  const depth = holder.scope ? chain.indexOf(holder.scope) : chain.length;
  return depth > 0 && !chain.slice(0, depth).some(({ options }) => options.holder?.startedAt < holder.heldAt);
}
