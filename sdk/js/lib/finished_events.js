/** The most recently finished events with their results, bounded in number and in size. */

/** Events with a result above LARGE_LENGTH characters of JSON are remembered up to LARGE_TOTAL, newest first. */
const LARGE_LENGTH = 8 * 1024;
export const LARGE_TOTAL = 64 * 1024 * 1024;

export class FinishedEvents {
  #entries = new Map();
  #largeLengths = new Map();
  #limit;
  #largeTotal = 0;

  constructor(limit) {
    this.#limit = limit;
  }

  /** Return {result}, or null for an unknown event. */
  find(eventId) {
    return this.#entries.get(eventId) ?? null;
  }

  /** Remember an event unless it is known, and drop the oldest events beyond the limits. */
  add(eventId, result) {
    if (this.#entries.has(eventId)) return;
    this.#entries.set(eventId, { result });
    if (this.#entries.size > this.#limit) this.forget(this.#entries.keys().next().value);
    const { length } = JSON.stringify(result ?? null);
    if (length <= LARGE_LENGTH) return;
    this.#largeLengths.set(eventId, length);
    this.#largeTotal += length;
    for (const [oldest, oldestLength] of this.#largeLengths) {
      if (this.#largeTotal - oldestLength < LARGE_TOTAL) break;
      this.forget(oldest);
    }
  }

  forget(eventId) {
    this.#largeTotal -= this.#largeLengths.get(eventId) ?? 0;
    this.#largeLengths.delete(eventId);
    this.#entries.delete(eventId);
  }

  [Symbol.iterator]() {
    return this.#entries[Symbol.iterator]();
  }
}
