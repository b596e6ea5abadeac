// Log one line when the server becomes unavailable, and one when it responds again.
import { Unreachable } from "./errors.js";

/** @import { Clock, Log, SdkError } from "./types.js" */

export const formatNow = () => new Date().toISOString().replace(/\.\d+/, "");

/** The lines include the time, because the default log has none. */
export class DowntimeLog {
  #log;
  #clock;
  #since = null;

  /**
   * @param {Log} log
   * @param {Clock} clock
   */
  constructor(log, clock) {
    this.#log = log;
    this.#clock = clock;
  }

  get isOngoing() {
    return this.#since !== null;
  }

  /**
   * Return whether `error` is part of server downtime. The caller logs any other error.
   * @param {SdkError} error
   */
  recordFailure(error) {
    if (!(error instanceof Unreachable || [502, 503, 504].includes(error.status))) return false;
    if (this.isOngoing) return true;
    this.#since = this.#clock.now();
    this.#log.warn(`The server became unavailable at ${formatNow()}. Retrying. Cause: ${error.message}`);
    return true;
  }

  recordSuccess() {
    if (!this.isOngoing) return;
    const seconds = Math.round(this.#clock.now() - this.#since);
    this.#since = null;
    this.#log.warn(`The server is available again at ${formatNow()}, after ${seconds} s.`);
  }
}
