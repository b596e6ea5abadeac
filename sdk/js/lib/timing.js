/** The clock, and the rules for when to retry, poll and reconnect. All times are in seconds. */
import { InsufficientScope, InvalidScope } from "./errors.js";

/** @import { Claim, ClientOptions, Frame, SdkError } from "./types.js" */

/** The two system clocks must disagree by more than this to count as a step. */
const STEP_SECONDS = 0.5;
/** How often the two clocks are compared while a timer is pending. */
const WATCH_MS = 200;

const monotonic = () => performance.now() / 1000;
const wall = () => Date.now() / 1000;
const listeners = new Set();
let wallMinusMonotonic = wall() - monotonic();
let skippedSeconds = 0;
let watchTimer = null;

/** Return seconds since an arbitrary start, including time spent in suspend. */
function now() {
  // Read the monotonic clock before and after the wall clock, so that a pause in between does not look like a step.
  const [before, wallNow, after] = [monotonic(), wall(), monotonic()];
  const gained = wallNow - after - wallMinusMonotonic;
  const lost = wallMinusMonotonic - (wallNow - before);
  if (gained > STEP_SECONDS || lost > STEP_SECONDS) {
    wallMinusMonotonic += gained > 0 ? gained : -lost;
    skippedSeconds += Math.max(0, gained);
    for (const listener of [...listeners]) listener(after + skippedSeconds);
  }
  return after + skippedSeconds;
}

/** Call `listener(now)` after each suspend or wall clock step. Returns a function that unsubscribes. */
function onStep(listener) {
  listeners.add(listener);
  watchTimer ??= setInterval(now, WATCH_MS);
  return () => {
    listeners.delete(listener);
    if (listeners.size) return;
    clearInterval(watchTimer);
    watchTimer = null;
  };
}

/**
 * Resolve after `seconds`, counting time spent in suspend, or as soon as `signal` aborts. Never rejects.
 * @param {number} seconds
 * @param {AbortSignal} signal
 * @returns {Promise<void>}
 */
function sleep(seconds, signal) {
  return new Promise((resolve) => {
    const start = now(); // Read the clock first, because a step listener may abort the signal.
    if (signal?.aborted) return resolve();
    let timer;
    const end = () => {
      clearTimeout(timer);
      unsubscribe();
      signal?.removeEventListener("abort", end);
      resolve();
    };
    const setTimer = (current) => {
      clearTimeout(timer);
      if (signal?.aborted) return;
      // A timer of more than 2^31 ms would fire at once.
      timer = setTimeout(end, Math.min(Math.max(0, start + seconds - current) * 1000, 2 ** 31 - 1));
    };
    const unsubscribe = onStep(setTimer);
    setTimer(start);
    signal?.addEventListener("abort", end, { once: true });
  });
}

/**
 * A monotonic clock that counts the time spent in suspend. Tests replace it; `onStep` is optional in a replacement.
 *
 * performance.now() and timers stop while the machine sleeps, but the server's leases and tokens keep expiring. This
 * clock adds whatever the wall clock gains on them. A forward step of the wall clock looks the same as a suspend, so
 * deadlines can come early but never late.
 */
export const systemClock = { now, wall, sleep, onStep };

export const DEFAULT_RETRY = { attempts: 6, budgetSeconds: 60, baseSeconds: 0.25, capSeconds: 10 };

const MIN_POLL_SECONDS = 1;
const MAX_POLL_SECONDS = 300;
const MAX_BACKOFF_SECONDS = 60;
/** The longest wait after a missing scope, so that a new grant applies within 30 seconds. */
export const SCOPE_RETRY_SECONDS = 20;
/** A stream is trusted once a frame arrives this long after its first. A proxy may stall it earlier. */
const STREAM_TRIAL_SECONDS = 10;
/** How long an idle worker waits for the next stream after an announced end, before it polls. */
const RECONNECT_GRACE_SECONDS = 3;

/** Return a number between `low` and `high`. `random` works like Math.random. */
export const uniform = (random, low, high) => low + random() * (high - low);

/** Return the upper bound of the delay after `failures` consecutive failures. */
export const backoffCap = (failures, base = 1) => Math.min(MAX_BACKOFF_SECONDS, base * 2 ** Math.min(failures, 10));

/**
 * @param {number} seconds
 * @param {SdkError} error
 */
const limitForMissingScope = (seconds, error) =>
  error instanceof InsufficientScope || error instanceof InvalidScope
    ? Math.min(seconds, SCOPE_RETRY_SECONDS)
    : seconds;

/** Return the server's `retryAfter` plus up to 25%, or if there is none, a delay between `min` and `max`. */
export function retryDelay(random, retryAfter, min, max) {
  return typeof retryAfter === "number" ? retryAfter * uniform(random, 1, 1.25) : uniform(random, min, max);
}

/**
 * Return the delay after attempt number `attempt` of a request failed, or null if `maxRetries` allows no retry.
 * @param {ClientOptions["maxRetries"]} maxRetries
 * @param {number} attempt
 * @param {SdkError} error
 * @param {{waitedSeconds: number, random: () => number}} options
 */
export function requestRetryDelay(maxRetries, attempt, error, { waitedSeconds, random }) {
  const policy = { ...DEFAULT_RETRY, ...(typeof maxRetries === "number" ? { attempts: maxRetries + 1 } : maxRetries) };
  if (!error.retryable || attempt >= policy.attempts) return null;
  const max = Math.min(policy.capSeconds, policy.baseSeconds * 2 ** Math.min(attempt, 30));
  const delay = retryDelay(random, error.retryAfterSeconds, 0, max);
  return waitedSeconds + delay <= policy.budgetSeconds ? delay : null;
}

/**
 * Decides when a worker sends its next claim.
 *
 * With a trusted stream, notifications trigger claims. Once a claim has come back empty, every frame postpones the next
 * poll, so an idle worker sends none. The server repeats lost notifications.
 *
 * Otherwise the interval starts at 1 second, doubles up to 5 minutes while the inbox is empty, and resets after
 * an event. The server's `next_poll_ms` shortens the interval, as for a retry. No claim comes before `Retry-After`.
 */
export class PollSchedule {
  hasStream = false;
  trustsStream = false;
  streamCoversClaims = true;
  #reliesOnStream = false;
  #streamOpenedAt = 0;
  #random;
  #nextPollAt;
  #interval = MIN_POLL_SECONDS;
  #pollNow = false;
  #awaitsCapacity = false;
  #backoffUntil = -Infinity;
  #failures = 0;
  #failingSince = 0;

  constructor({ random, now }) {
    this.#random = random;
    this.#nextPollAt = now;
  }

  /** Return the time of the next claim, which may be in the past. */
  dueAt() {
    return Math.max(this.#backoffUntil, this.#pollNow ? -Infinity : this.#nextPollAt);
  }

  /** Claim as soon as any backoff ends, because an event may be claimable. */
  pollNow() {
    this.#pollNow = true;
  }

  /** Claim now if the last claim left all claimable events, as it does at `max_in_flight`. */
  leaseEnded() {
    if (this.#awaitsCapacity) this.pollNow();
  }

  /** Record that the stream is open and has delivered a frame. */
  frameReceived(now) {
    if (!this.hasStream) this.#streamOpenedAt = now;
    this.hasStream = true;
    this.trustsStream ||= now - this.#streamOpenedAt >= STREAM_TRIAL_SECONDS;
    // A poll that became due during a sleep stays due, because the frame may be an old one.
    if (this.#reliesOnStream && this.streamCoversClaims && now < this.#nextPollAt) {
      this.#nextPollAt = now + MAX_POLL_SECONDS;
    }
  }

  /** Poll soon, because a notification may be lost. After an `announced` end, trust carries over. */
  streamLost(now, { announced = false } = {}) {
    if (!this.hasStream) return;
    this.hasStream = false;
    this.trustsStream &&= announced;
    this.#reliesOnStream &&= announced;
    this.#interval = MIN_POLL_SECONDS;
    const delay = this.#reliesOnStream ? RECONNECT_GRACE_SECONDS : MIN_POLL_SECONDS;
    this.#nextPollAt = Math.min(this.#nextPollAt, now + this.#addJitter(delay));
  }

  /** Record that a claim is being sent. A pollNow() after this point causes another claim. */
  claimStarted() {
    this.#pollNow = false;
  }

  /**
   * @param {Claim} claim
   * @param {{limit: number, now: number}} options
   */
  claimSucceeded(claim, { limit, now }) {
    this.#failures = 0;
    const count = claim.events.length;
    const serverDelay = (claim.next_poll_ms ?? 0) / 1000;
    // Events are claimable, but this claim got none of them.
    const isContended = !count && !claim.spent && claim.claimable && !claim.reason;
    if (count || isContended) this.#interval = MIN_POLL_SECONDS;
    if (count ? claim.claimable || count >= limit : claim.spent) this.#pollNow = true;
    // The server also holds events back from a consumer that runs a last attempt after a crash.
    this.#awaitsCapacity = Boolean(isContended) || (claim.reason === "in_flight" && claim.claimable > 0);
    // No frame announces another consumer's ack, or the end of a race or a throttle.
    const needsPoll = this.#awaitsCapacity || claim.reason === "throttled";
    const expectsFrames = this.hasStream && this.trustsStream && !needsPoll;
    // Only an empty claim advances the worker's saved position, so one follows the last event.
    this.#reliesOnStream = expectsFrames && !count && !claim.reason;
    let delay;
    if (expectsFrames) delay = this.#addJitter(MAX_POLL_SECONDS);
    else if (claim.reason && serverDelay) delay = serverDelay;
    else delay = Math.min(this.#addJitter(this.#interval), serverDelay || Infinity);
    this.#nextPollAt = now + delay;
    if (!count && !isContended) this.#interval = Math.min(MAX_POLL_SECONDS, this.#interval * 2);
  }

  /**
   * Back off for the server's Retry-After, or else exponentially with full jitter.
   * @param {SdkError} error
   * @param {number} now
   */
  claimFailed(error, now) {
    const retryAfter = error.retryAfterSeconds || null;
    const delay =
      retryAfter === null ? uniform(this.#random, 0.1, backoffCap(this.#failures)) : this.#addJitter(retryAfter);
    if (!this.#failures) this.#failingSince = now;
    this.#failures += 1;
    this.#backoffUntil = now + limitForMissingScope(delay, error);
    this.#pollNow = true;
  }

  /** Start the backoff again, because the server was not tried during a sleep. */
  forgetFailures() {
    this.#failures = 0;
  }

  /** Return whether the next claim would come more than `seconds` after the first of the current failures. */
  downtimeExceeds(seconds) {
    return this.#failures > 0 && this.dueAt() > this.#failingSince + seconds;
  }

  /** Jitter only lengthens a delay, because `Retry-After` is a minimum. */
  #addJitter(seconds) {
    return seconds * uniform(this.#random, 1, 1.2);
  }
}

/** Computes the delay before the notification stream is reopened: exponential backoff with full jitter. */
export class ReconnectBackoff {
  #failures = 0;
  #random;

  constructor(random) {
    this.#random = random;
  }

  reset() {
    this.#failures = 0;
  }

  /** Return the delay after a stream broke, ended or failed to open. `retryMs` is the stream's `retry:` field. */
  afterDisconnect({ error = null, retryMs = null } = {}) {
    const retryAfter = error?.retryAfterSeconds || null;
    const base = Math.max(1, (retryMs ?? 0) / 1000);
    const max = Math.max(base, backoffCap(this.#failures, base));
    if (retryAfter === null) this.#failures += 1;
    return retryDelay(this.#random, retryAfter, 0, max);
  }

  /**
   * Return the delay after the server denied access. It is never close to zero.
   * @param {SdkError} error
   */
  afterDenial(error) {
    const max = limitForMissingScope(backoffCap(this.#failures), error);
    this.#failures += 1;
    return uniform(this.#random, max / 2, max);
  }

  /**
   * Return the delay after a `reconnect` frame.
   * @param {Extract<Frame, {kind: "reconnect"}>} frame
   */
  afterReconnectFrame(frame) {
    const delay = retryDelay(this.#random, (frame.retry_after_ms ?? 0) / 1000);
    if (frame.reason !== "replaced") return delay;
    // The agent has too many streams. They would keep evicting each other, so poll for a while instead.
    return Math.max(delay, uniform(this.#random, MAX_BACKOFF_SECONDS, 2 * MAX_BACKOFF_SECONDS));
  }
}
