/** The leases held: when each is to be renewed, when each is over. Bookkeeping; instants are seconds. */
import { uniform } from "./clock.js";

/** A renewal starts at a third of the lease, so that two more tries fit in before half is gone. */
const RENEW_FROM = 0.28;
const RENEW_TO = 0.36;
const RETRY_SHARE = 0.08;
const RETRY_FLOOR_SECONDS = 0.2;
/** After a clock step, how long a renewal may take to show that a lease is still held. */
const CONFIRM_SECONDS = 1.5;
const GONE = ["lease_lost", "lease_expired"];

export class Leases {
  #held = new Map();
  #random;
  #confirmBy = -Infinity;

  constructor({ random }) {
    this.#random = random;
  }

  get size() {
    return this.#held.size;
  }

  deliveries() {
    return [...this.#held.values()].map(({ delivery }) => delivery);
  }

  take(delivery, { since, remainingSeconds }) {
    const deadline = since + remainingSeconds;
    const renewAt = since + remainingSeconds * uniform(this.#random, RENEW_FROM, RENEW_TO);
    this.#held.set(delivery, { delivery, length: remainingSeconds, deadline, renewAt });
    delivery.extend(deadline);
  }

  drop(delivery) {
    this.#held.delete(delivery);
  }

  /**
   * Make every lease due for renewal after a suspend or a step of the wall clock. Only the server can tell the two
   * apart, so no lease expires for CONFIRM_SECONDS.
   */
  confirmAll(now) {
    // Repeated steps must not put off expiry.
    if (now > this.#confirmBy + CONFIRM_SECONDS) this.#confirmBy = now + CONFIRM_SECONDS;
    for (const lease of this.#held.values()) lease.renewAt = Math.min(lease.renewAt, now);
  }

  /** Leases to renew now; each is put off, so that a failed renewal is tried again soon. */
  due(now) {
    const found = this.#live().filter((lease) => lease.renewAt <= now);
    const share = now < this.#confirmBy ? 0 : RETRY_SHARE;
    for (const lease of found) lease.renewAt = now + Math.max(RETRY_FLOOR_SECONDS, lease.length * share);
    return found.map(({ delivery }) => delivery);
  }

  renewed(delivery, times) {
    if (this.#held.has(delivery)) this.take(delivery, times);
  }

  /** Deliveries whose lease nobody could renew in time and that were not told yet. */
  over(now) {
    if (now < this.#confirmBy) return [];
    return this.#live().filter(({ deadline }) => deadline <= now).map(({ delivery }) => delivery);
  }

  /** The next instant at which `due` has something. */
  nextAt() {
    return Math.min(...this.#live().map(({ renewAt }) => renewAt), Infinity);
  }

  /** The next instant at which `over` has something. */
  nextExpiry() {
    return Math.max(this.#confirmBy, Math.min(...this.#live().map(({ deadline }) => deadline), Infinity));
  }

  #live() {
    return [...this.#held.values()].filter(({ delivery }) => !GONE.includes(delivery.stopReason));
  }
}
