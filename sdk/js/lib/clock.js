/**
 * The clock for every deadline of the agent: monotonic, and it counts the time spent in suspend.
 *
 * performance.now() and timers stop while the machine sleeps, but the server's leases and tokens keep expiring. This
 * clock adds whatever the wall clock gains on them. A forward step of the wall clock looks the same as a suspend, so
 * deadlines can come early but never late.
 */

/** The two system clocks must disagree by more than this to count as a step. */
const STEP_SECONDS = 0.5;
/** How often they are compared while anything waits. */
const WATCH_MS = 200;

const monotonic = () => performance.now() / 1000;
const wall = () => Date.now() / 1000;
const listeners = new Set();
let wallMinusMonotonic = wall() - monotonic();
let skippedSeconds = 0;
let watch = null;

/** Return seconds since an arbitrary start, including time spent in suspend. */
function now() {
  // Two readings enclose the wall clock's, so that a pause between them does not look like a step.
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
  watch ??= setInterval(now, WATCH_MS);
  return () => {
    listeners.delete(listener);
    if (listeners.size) return;
    clearInterval(watch);
    watch = null;
  };
}

/** Resolve after `seconds`, counting time spent in suspend, or as soon as `signal` aborts. Never rejects. */
function sleep(seconds, signal) {
  return new Promise((resolve) => {
    const start = now(); // First, because a step listener may abort the signal.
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

/** Tests replace this object. `onStep` is optional in a replacement. */
export const systemClock = { now, wall, sleep, onStep };

/** A number between `low` and `high`; `random` is as Math.random. */
export const uniform = (random, low, high) => low + random() * (high - low);
