/** Prefetching: how many events a worker claims beyond those that it can start at once. Times are in seconds. */
import { Release } from "./settle.js";

/** How long a prefetched event may wait for a handler before it is released. */
export const MAX_WAIT_SECONDS = 0.1;
/** The handler time that one claim covers. It is half of the longest wait, so that normal jitter causes no releases. */
const TARGET_SECONDS = MAX_WAIT_SECONDS / 2;
const MAX_LIMIT = 100;
const FAST_HANDLER_SECONDS = 0.01;
/** Roughly how many recent events the average handler time covers. */
const AVERAGE_EVENTS = 16;
/** How many events are claimed without prefetching after an event at risk. */
const PAUSE_EVENTS = 100;
const SHORTEST_DELAY_SECONDS = 1e-6;

/**
 * Return whether an event makes prefetching unsafe. A crash costs every claimed event an attempt. A retried event may
 * be the cause of a crash, and an event on its last attempt would be quarantined without having been tried.
 */
export const isAtRisk = ({ attempts, max_attempts }) => attempts > 1 || attempts >= max_attempts;

/**
 * Return the outcome for an event whose handler never started. The server quarantines an event after `max_releases`
 * undelayed releases in a row, and that limit can be 1. So only an event's first release has no delay, which wakes other
 * workers soonest.
 */
export const releaseUnstarted = ({ claim_generation, attempts }) =>
  new Release(claim_generation > attempts ? { delay_seconds: SHORTEST_DELAY_SECONDS } : {});

/** Decides the limit of each claim, from the size of the previous claim and the time that recent handlers took. */
export class ClaimLimit {
  #max;
  #ceiling = 0;
  #pausedForEvents = 0;
  /** The moving average of the handler time, or null if it is unknown. */
  #handlerSeconds = null;

  constructor({ prefetch }) {
    this.#max = prefetch ? MAX_LIMIT : 0;
  }

  /**
   * How long a claim waits for the running handlers. Fast handlers finish almost together, and a claim after the first
   * of them would carry one outcome and be sized for one slot.
   */
  get lingerSeconds() {
    return this.#isPrefetching && this.#handlerSeconds < FAST_HANDLER_SECONDS ? 2 * this.#handlerSeconds : 0;
  }

  get #isPrefetching() {
    return this.#ceiling > 0 && this.#pausedForEvents <= 0 && this.#handlerSeconds !== null;
  }

  /** Return the limit of the next claim, given the number of free handler slots. */
  next(free) {
    if (!this.#isPrefetching) return free;
    const affordable = Math.floor((free * TARGET_SECONDS) / this.#handlerSeconds);
    return Math.max(free, Math.min(affordable, this.#ceiling));
  }

  recordClaim(events) {
    this.#ceiling = Math.min(this.#max, 2 * events.length);
    this.#pausedForEvents = events.some(isAtRisk) ? PAUSE_EVENTS : this.#pausedForEvents - events.length;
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
