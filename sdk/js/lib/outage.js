/**
 * Waiting out an outage of a service that the handler needs (a circuit breaker). Times are in seconds.
 *
 * After a handler reports an outage, the worker runs one event at a time: the probe. The worker cannot tell a real
 * outage from an event that always reports one, so it claims with `probe`, and the server returns a different event
 * each time.
 *
 * An event that reports an outage again after a probe has succeeded is postponed alone.
 */
import { formatNow } from "./downtime.js";
import { Ack, MAX_OUTAGE_SECONDS, Outage } from "./job/outcomes.js";

/**
 * @import { Delivery } from "./job/delivery.js"
 * @import { Clock, Log, Settlement } from "./types.js"
 */

export const FIRST_WAIT_SECONDS = 5;
const MAX_DOUBLED_SECONDS = 300;
const MAX_REMEMBERED = 1000;

const double = (seconds, times) => Math.max(seconds, Math.min(seconds * 2 ** times, MAX_DOUBLED_SECONDS));

/** Decides when a worker may claim during an outage. */
export class OutageWait {
  isActive = false;
  #log;
  #clock;
  #reason = "";
  #since = 0;
  /** @type {Delivery | null} */
  #probe = null;
  #probeAt = 0;
  /** Each new wait and each recovery is a step. The result of a handler from an earlier step is out of date. */
  #step = 0;
  #recoveredStep = 0;
  /** Whether the only report is from an event that was released before. */
  #suspectsEvent = false;
  /**
   * Maps an event ID to its first report of an outage: {step, reason, postponements}.
   * @type {Map<string, {step: number, reason: string, postponements: number}>}
   */
  #reports = new Map();

  /**
   * @param {Log} log
   * @param {Clock} clock
   */
  constructor(log, clock) {
    this.#log = log;
    this.#clock = clock;
  }

  /**
   * Return the earliest time for the next claim. `asking` has the deliveries that wait for another agent.
   * @param {Set<Delivery>} asking
   */
  dueAt(asking) {
    if (!this.isActive) return -Infinity;
    if (this.#probe === null) return this.#probeAt;
    return this.#probeAt + (asking.has(this.#probe) ? FIRST_WAIT_SECONDS : MAX_OUTAGE_SECONDS);
  }

  /**
   * Record which event is being tried.
   * @param {Delivery} delivery
   */
  startProbe(delivery) {
    this.#probe = delivery;
    this.#probeAt = this.#clock.now();
  }

  /**
   * Return the value to pass on with the handler's result, or null if the handler must not start.
   * @param {Delivery} delivery
   */
  startHandler(delivery) {
    return this.isActive && delivery !== this.#probe ? null : { step: this.#step, at: this.#clock.now() };
  }

  /**
   * Record that a handler reported an outage, and return the delay for its event, or null.
   * @param {Delivery} delivery
   * @param {{step: number, at: number}} start
   * @param {string} reason
   * @param {number} seconds
   */
  recordOutage(delivery, start, reason, seconds) {
    const [id, now] = [delivery.event.event_id, this.#clock.now()];
    if (delivery === this.#probe) this.#probe = null;
    if (!this.#reports.has(id)) this.#reports.set(id, { step: this.#step, reason, postponements: 0 });
    if (this.#reports.get(id).step < this.#recoveredStep) return this.#postpone(id, seconds, now - start.at);
    if (this.#reports.size > MAX_REMEMBERED) this.#reports.delete(this.#reports.keys().next().value);
    if (start.step === this.#step) {
      this.#suspectsEvent = !this.isActive && delivery.event.claim_generation > delivery.event.attempts;
      this.#wait(reason, seconds);
    } else if (seconds && this.#probe === null) {
      this.#probeAt = Math.max(this.#probeAt, now + seconds);
    }
    return null;
  }

  /**
   * Record any other end of a delivery. Only real work that acks or asks ends the wait.
   * @param {Delivery} delivery
   * @param {{step: number, at: number}} start
   * @param {Settlement} settlement
   */
  recordResult(delivery, start, settlement) {
    this.#reports.delete(delivery.event.event_id);
    if (!this.isActive) return;
    if ((settlement instanceof Ack || settlement?.ask) && !delivery.skipped && start.step === this.#step) {
      this.#recover();
    } else if (delivery === this.#probe) {
      this.#probe = null;
      // The outage may be the cause of a failure, so attempts are used slowly.
      if (settlement?.error) this.#probeAt = this.#clock.now() + FIRST_WAIT_SECONDS;
    }
  }

  /**
   * Throw Outage if the next probe comes more than `seconds` after the outage began. If the same event may have ended
   * an earlier run, allow one probe at once instead. Otherwise short runs would never get past that event.
   */
  limitWait(seconds) {
    const now = this.#clock.now();
    if (this.isActive && this.#probeAt > Math.max(now, this.#since + seconds)) {
      if (!this.#suspectsEvent) throw new Outage(this.#reason, this.#probeAt - now);
      this.#suspectsEvent = false;
      this.#probeAt = now;
    }
  }

  /** Throw Outage if an event was postponed and has not finished since. */
  throwIfPostponed() {
    for (const { reason, postponements } of this.#reports.values()) if (postponements) throw new Outage(reason);
  }

  #wait(reason, seconds) {
    seconds ??= double(FIRST_WAIT_SECONDS, this.#step - this.#recoveredStep);
    if (!this.isActive) {
      this.isActive = true;
      this.#since = this.#clock.now();
      const plan = `Events wait, and one is tried in ${Math.round(seconds)} s.`;
      this.#log.warn(`An outage began at ${formatNow()}. ${plan} Cause: ${reason}`);
    }
    this.#step += 1;
    this.#reason = reason;
    this.#probe = null;
    this.#probeAt = this.#clock.now() + seconds;
  }

  #recover() {
    this.#step += 1;
    this.#recoveredStep = this.#step;
    this.isActive = false;
    this.#probe = null;
    this.#log.warn(`The outage ended at ${formatNow()}, after ${Math.round(this.#clock.now() - this.#since)} s.`);
  }

  #postpone(id, seconds, handlerSeconds) {
    const report = this.#reports.get(id);
    const { reason, postponements: count } = report;
    report.postponements += 1;
    if (!count) this.#log.warn(`Postponing an event that still reports an outage event_id=${id} reason=${reason}`);
    // Without the second term, a few events that fail slowly could keep every handler busy.
    const delay = Math.max(double(seconds ?? FIRST_WAIT_SECONDS, count), count * handlerSeconds);
    return Math.min(delay, MAX_OUTAGE_SECONDS);
  }
}
