/**
 * The results and failures of one run that wait to be saved.
 *
 * They reach the server in order, with one request at a time. Steps that finish during a request share the next one, so
 * a thousand parallel steps need a few requests and one connection.
 */
import { jsonSize } from "../encoding.js";
import { ApiError } from "../errors.js";

/**
 * @import { FinishedStep, SdkError, StepGroup } from "../types.js"
 *
 * @typedef {object} Entry
 * @property {FinishedStep} step
 * @property {number} bytes
 * @property {boolean} isRequired
 * @property {() => void} resolve
 * @property {(error: unknown) => void} reject
 */

/** A group fits nginx's default limit, and does not keep the server from other requests for long. */
const [MAX_GROUP_BYTES, MAX_GROUP_STEPS] = [512 * 1024, 100];

export class SaveQueue {
  #save;
  #describeRefusal;
  /** @type {Entry[]} Including those that are being saved. */
  #entries = [];
  /** How many steps are sent one by one, to find the one that is refused. */
  #alone = 0;
  /** @type {{error: unknown} | null} Once it is set, nothing more is saved. */
  #failure = null;

  /**
   * @param {(group: StepGroup) => Promise<void>} save Saves all steps or none. Throws an ApiError if one is refused.
   * @param {(step: FinishedStep, error: SdkError) => unknown} describeRefusal Returns the error for a refused step.
   */
  constructor(save, describeRefusal) {
    this.#save = save;
    this.#describeRefusal = describeRefusal;
  }

  /**
   * Append a step, and resolve once it is stored.
   * @param {FinishedStep} step
   * @param {boolean} isRequired Whether later steps can rest on this one, so that they must not be stored without it.
   * @returns {Promise<void>}
   */
  add(step, isRequired) {
    if (this.#failure) return Promise.reject(this.#failure.error);
    return new Promise((resolve, reject) => {
      // The microtask lets the steps that end at the same moment join the first request.
      if (!this.#entries.length) Promise.resolve().then(() => this.#saveAll());
      this.#entries.push({ step, bytes: jsonSize(step), isRequired, resolve, reject });
    });
  }

  async #saveAll() {
    while (this.#entries.length) {
      const group = this.#buildGroup();
      const count = group.steps.length;
      this.#alone = Math.max(0, this.#alone - 1);
      try {
        await this.#save(group);
        for (const { resolve } of this.#entries.splice(0, count)) resolve();
      } catch (error) {
        if (!(error instanceof ApiError)) this.#failAll(error);
        else if (count > 1) this.#alone = count;
        else this.#refuseFirst(error);
      }
    }
  }

  /** @returns {StepGroup} */
  #buildGroup() {
    const group = { steps: [], bytes: 0 };
    for (const { step, bytes } of this.#entries.slice(0, this.#alone ? 1 : MAX_GROUP_STEPS)) {
      if (group.steps.length && group.bytes + bytes > MAX_GROUP_BYTES) break;
      group.steps.push(step);
      group.bytes += bytes;
    }
    return group;
  }

  /** @param {SdkError} error */
  #refuseFirst(error) {
    const [{ step, isRequired }] = this.#entries;
    const refusal = this.#describeRefusal(step, error);
    if (isRequired) this.#failAll(refusal);
    else this.#entries.shift().reject(refusal);
  }

  /** @param {unknown} error */
  #failAll(error) {
    this.#failure = { error };
    for (const { reject } of this.#entries.splice(0)) reject(error);
  }
}
