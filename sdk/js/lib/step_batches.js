/** Sending the steps that several jobs finish during another request together, in one request. */
import { jsonSize } from "./encoding.js";
import { MAX_BATCH_BYTES, mayBeCausedByOneItem } from "./settle.js";

/**
 * @import { Client, Clock, RenewResponse, SettleResult, StepGroup } from "./types.js"
 * @typedef {{eventId: string, claimGeneration: number, group: StepGroup, run: any}} Save
 *
 * @typedef {object} Entry
 * @property {Save} save
 * @property {() => boolean} isOver
 * @property {boolean} isAlone Whether it needs a request of its own, because a batch has not saved it.
 * @property {(response: RenewResponse | SettleResult | null) => void} resolve
 * @property {(error: unknown) => void} reject
 */

/** How many requests can be in flight. */
const MAX_REQUESTS = 6;
/** How long a batch waits for the previous one, so that a slow request holds up no other job. */
const MAX_WAIT_SECONDS = 0.01;
const MAX_BATCH_STEPS = 500;

/**
 * Return the options of a renewal. Only for `step` does the server say which of its fields it refuses.
 * @param {Save} save
 */
const toOptions = ({ group: { steps }, run }) => (steps.length === 1 ? { step: steps[0], run } : { steps, run });

/**
 * Save the steps of one job. The lease's end stays as it is.
 * @param {Client} client
 * @param {Save} save
 */
export const sendAlone = (client, save) => client.renew(save.eventId, save.claimGeneration, toOptions(save));

/** Sends a worker's steps, oldest first. */
export class StepBatcher {
  #client;
  #clock;
  /** @type {Entry[]} */
  #waiting = [];
  #hasSender = false;
  #inFlight = 0;
  /** @type {(value?: unknown) => void} Wakes the sender when a request has ended. */
  #onEnd = () => {};
  /** @type {AbortSignal | null} Aborted when the previous request has ended. */
  #previous = null;

  /**
   * @param {Client} client
   * @param {Clock} clock
   */
  constructor(client, clock) {
    this.#client = client;
    this.#clock = clock;
  }

  /**
   * Save steps like `sendAlone`. Return null without a request if their job `isOver` when their turn comes.
   * @param {Save} save
   * @param {() => boolean} isOver
   * @returns {Promise<RenewResponse | SettleResult | null>}
   */
  send(save, isOver) {
    return new Promise((resolve, reject) => this.#add({ save, isOver, isAlone: false, resolve, reject }));
  }

  /** @param {Entry} entry */
  #add(entry) {
    this.#waiting.push(entry);
    if (!this.#hasSender) this.#sendWaiting();
  }

  async #sendWaiting() {
    this.#hasSender = true;
    if (this.#previous && !this.#previous.aborted) await this.#clock.sleep(MAX_WAIT_SECONDS, this.#previous);
    while (this.#waiting.length) {
      if (this.#inFlight >= MAX_REQUESTS) await new Promise((resolve) => (this.#onEnd = resolve));
      const batch = this.#take();
      if (batch.length) this.#sendBatch(batch);
    }
    this.#hasSender = false;
  }

  /** Remove the oldest save, and those after it that fit into the same request. */
  #take() {
    /** @type {Map<string, Entry>} */
    const batch = new Map();
    let [bytes, count] = [0, 0];
    while (this.#waiting.length) {
      const [{ save, isOver, isAlone }] = this.#waiting;
      if (isOver()) {
        this.#waiting.shift().resolve(null);
        continue;
      }
      const { group, ...lease } = save;
      bytes += jsonSize(lease) + group.bytes;
      count += group.steps.length;
      const isFull = bytes > MAX_BATCH_BYTES || count > MAX_BATCH_STEPS || isAlone;
      if (batch.size && (isFull || batch.has(save.eventId))) break;
      batch.set(save.eventId, this.#waiting.shift());
      if (isFull) break;
    }
    return [...batch.values()];
  }

  /** @param {Entry[]} batch */
  async #sendBatch(batch) {
    const ended = new AbortController();
    this.#previous = ended.signal;
    this.#inFlight += 1;
    try {
      const responses = await this.#request(batch.map(({ save }) => save));
      for (const entry of batch) {
        const response = responses.get(entry.save.eventId);
        if (response) entry.resolve(response);
        else this.#add({ ...entry, isAlone: true });
      }
    } catch (error) {
      for (const { reject } of batch) reject(error);
    } finally {
      this.#inFlight -= 1;
      this.#onEnd();
      ended.abort("ended"); // Without a reason, this would build an exception.
    }
  }

  /**
   * Return the responses by event, without the saves that need a request of their own.
   * @param {Save[]} saves
   * @returns {Promise<Map<string, RenewResponse | SettleResult>>}
   */
  async #request(saves) {
    if (saves.length === 1) return new Map([[saves[0].eventId, await sendAlone(this.#client, saves[0])]]);
    const renew = saves.map((save) => ({
      eventId: save.eventId,
      claimGeneration: save.claimGeneration,
      ...toOptions(save),
    }));
    try {
      const results = await this.#client.leases.settle({ renew });
      return new Map(results.filter(({ error }) => !error).map((result) => [result.event_id, result]));
    } catch (error) {
      if (mayBeCausedByOneItem(error)) return new Map();
      throw error;
    }
  }
}
