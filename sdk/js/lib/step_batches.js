/** Sending the steps that finish during another step's request together, in one request. */
import { jsonSize } from "./encoding.js";
import { MAX_BATCH_BYTES, mayBeCausedByOneItem } from "./settle.js";

/** @import { Client, Clock, FinishedStep, RenewResponse, SettleResult } from "./types.js" */
/** @typedef {{eventId: string, claimGeneration: number, step: FinishedStep, run: any}} Save */
/** @typedef {{saves: Map<string, Save>, bytes: number, results?: Promise<(RenewResponse | SettleResult)[]>}} Batch */

/** How long a batch waits for the previous one, so that a slow request holds up no other job. */
const MAX_WAIT_SECONDS = 0.01;

/**
 * Save one step. The lease's end stays as it is.
 * @param {Client} client
 * @param {Save} save
 */
export const sendAlone = (client, { eventId, claimGeneration, step, run }) =>
  client.renew(eventId, claimGeneration, { step, run });

export class StepBatcher {
  #client;
  #clock;
  /** @type {Batch} */
  #next = { saves: new Map(), bytes: 0 };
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
   * Save a step like `sendAlone`. A step that does not fit into a batch, or that a batch did not save, is sent alone.
   * @param {Save} save
   */
  async send(save) {
    const batch = this.#next;
    const bytes = batch.bytes + jsonSize(save);
    if (bytes > MAX_BATCH_BYTES || batch.saves.has(save.eventId)) return sendAlone(this.#client, save);
    batch.bytes = bytes;
    batch.saves.set(save.eventId, save);
    batch.results ??= this.#sendBatch(batch);
    const results = await batch.results;
    return results.find((result) => result.event_id === save.eventId) ?? sendAlone(this.#client, save);
  }

  /** @param {Batch} batch */
  async #sendBatch(batch) {
    if (this.#previous && !this.#previous.aborted) await this.#clock.sleep(MAX_WAIT_SECONDS, this.#previous);
    const ended = new AbortController();
    this.#previous = ended.signal;
    this.#next = { saves: new Map(), bytes: 0 };
    const renew = [...batch.saves.values()];
    try {
      if (renew.length === 1) return [{ ...(await sendAlone(this.#client, renew[0])), event_id: renew[0].eventId }];
      return (await this.#client.leases.settle({ renew })).filter((result) => !result.error);
    } catch (error) {
      if (renew.length > 1 && mayBeCausedByOneItem(error)) return [];
      throw error;
    } finally {
      ended.abort("ended"); // Without a reason, this would build an exception.
    }
  }
}
