/**
 * Prefetching: how many events a worker asks for beyond those that it can start at once. The server decides which
 * events may wait for a handler. Times are in seconds.
 */
import { Release } from "./job/outcomes.js";

/** @import { ClaimedEvent, WorkerOptions } from "./types.js" */

/** How long a prefetched event may wait for a handler before it is released. */
export const MAX_WAIT_SECONDS = 0.1;
/** The handler time that one claim covers. It is half of the longest wait, so that normal jitter causes no releases. */
const TARGET_SECONDS = MAX_WAIT_SECONDS / 2;
/** Four workers with full claims fit into the default `max_in_flight` of an agent. */
const MAX_EVENTS = 250;
const FAST_HANDLER_SECONDS = 0.01;
/** Roughly how many recent events the average handler time covers. */
const AVERAGE_EVENTS = 16;
const SHORTEST_DELAY_SECONDS = 1e-6;

/**
 * Return the outcome for an event whose handler never started. The server quarantines an event after `max_releases`
 * undelayed releases in a row, and that limit can be 1. So only an event's first release has no delay, which wakes other
 * workers soonest.
 * @param {ClaimedEvent} event
 */
export const releaseUnstarted = ({ claim_generation, attempts }) =>
  new Release(claim_generation > attempts ? { delaySeconds: SHORTEST_DELAY_SECONDS } : {});

/** Decides the `prefetch` of each claim, from the size of the previous claim and the time that recent handlers took. */
export class PrefetchSize {
  #max;
  #ceiling = 0;
  /** The moving average of the handler time, or null if it is unknown. */
  #handlerSeconds = null;

  /** @param {WorkerOptions} options */
  constructor({ prefetch }) {
    this.#max = prefetch ? MAX_EVENTS : 0;
  }

  /**
   * How long a claim waits for the running handlers. Fast handlers finish almost together, and a claim after the first
   * of them would carry one outcome and be sized for one slot.
   */
  get lingerSeconds() {
    return this.#isPrefetching && this.#handlerSeconds < FAST_HANDLER_SECONDS ? 2 * this.#handlerSeconds : 0;
  }

  get #isPrefetching() {
    return this.#ceiling > 0 && this.#handlerSeconds !== null;
  }

  /** Return the `prefetch` of the next claim, given the number of free handler slots. */
  next(free) {
    if (!this.#isPrefetching) return 0;
    const affordable = Math.floor((free * TARGET_SECONDS) / this.#handlerSeconds);
    return Math.max(0, Math.min(affordable, this.#ceiling) - free);
  }

  /** @param {ClaimedEvent[]} events */
  recordClaim(events) {
    this.#ceiling = Math.min(this.#max, 2 * events.length);
  }

  /** Record how long one event occupied its handler slot. */
  recordHandler(seconds) {
    if (seconds >= MAX_WAIT_SECONDS) return this.reset();
    this.#handlerSeconds ??= seconds;
    this.#handlerSeconds += (seconds - this.#handlerSeconds) / AVERAGE_EVENTS;
  }

  /** Start again from the number of free slots. */
  reset() {
    this.#ceiling = 0;
    this.#handlerSeconds = null;
  }
}
