/** Claimed events and their leases (visibility timeouts): the Delivery that a handler receives, and lease renewal. */
import { isObject, jsonSize, toJsonValue } from "./encoding.js";
import * as errors from "./errors.js";
import { isTraceparent } from "./http.js";
import { NO_RETRY, uniform } from "./timing.js";

const MAX_PROGRESS_BYTES = 4 * 1024;
const MAX_RENEW_BATCH = 100;
/** Renewal starts after about a third of the lease, which leaves time for two retries before half of it is gone. */
const RENEW_AT_FRACTION = [0.28, 0.36];
const RETRY_AFTER_FRACTION = 0.08;
const MIN_RETRY_SECONDS = 0.2;
/** How long the server has to confirm a lease after a clock step. */
const CONFIRM_SECONDS = 1.5;
const LEASE_ENDED = ["lease_lost", "lease_expired"];

/** The reason of a delivery's aborted signal. */
export class Stopped extends errors.RestanteError {
  constructor(reason) {
    super(`The handler must stop: ${reason}.`);
    this.reason = reason;
  }
}

/** A claimed event, as passed to the handler. types/agent.d.ts documents the public members. */
export class Delivery {
  stopReason = null;
  skipped = false;
  // The next four fields are for the worker only.
  /** Called with 1 when the handler starts to wait for another agent, and with -1 afterwards. */
  onWait = null;
  unsentProgress = null;
  handlerSawStop = false;
  leaseDeadline = 0;
  #controller = new AbortController();
  #clock;

  constructor(event, clock) {
    this.event = event;
    this.progress = event.progress ?? null;
    this.traceparent = isTraceparent(event.traceparent) ? event.traceparent : null;
    // A redelivery can come hours later, so it should link to the publisher's trace instead of continuing it.
    const isRedelivery = event.attempts > 1 || event.redriven;
    this.links = isRedelivery && this.traceparent !== null ? [this.traceparent] : [];
    this.#clock = clock;
  }

  get signal() {
    return this.#controller.signal;
  }

  get generation() {
    return this.event.claim_generation;
  }

  get fence() {
    return this.event.fence ?? null;
  }

  get leaseRemainingMs() {
    return Math.max(0, Math.round((this.leaseDeadline - this.#clock.now()) * 1000));
  }

  get stopped() {
    this.handlerSawStop ||= this.stopReason !== null;
    return this.stopReason !== null;
  }

  throwIfStopped() {
    if (this.stopped) throw new Stopped(this.stopReason);
  }

  /** Store progress, to be sent with the next renewal or before the event is settled. */
  report(progress) {
    const value = toJsonValue(progress, "progress");
    if (!isObject(value)) {
      throw new TypeError(
        `progress must be a JSON object, not ${Array.isArray(value) ? "an array" : typeof progress}.`,
      );
    }
    const size = jsonSize(value);
    if (size > MAX_PROGRESS_BYTES) {
      throw new RangeError(
        `progress has ${size} bytes, and the limit is ${MAX_PROGRESS_BYTES}. Store large state in the agent's memory.`,
      );
    }
    this.progress = this.unsentProgress = value;
  }

  /** Abort the handler's signal (for the worker only). The end of the lease overrides any earlier reason. */
  stop(reason) {
    if (this.stopReason !== null && !LEASE_ENDED.includes(reason)) return;
    this.stopReason = reason;
    this.#controller.abort(new Stopped(reason));
  }
}

/** Tracks a worker's leases, renews them, and stops the handlers whose leases end. Times are in seconds. */
export class LeaseRenewer {
  #worker;
  #client;
  /** Maps each Delivery to its lease: {delivery, duration, renewAt}. */
  #leases = new Map();
  #confirmBy = -Infinity;

  constructor(worker) {
    this.#worker = worker;
    // A short timeout and no retries, so that a request that hangs leaves time for the next one.
    const readSeconds = Math.max(1, Math.min(10, worker.options.leaseSeconds / 10));
    this.#client = worker.client.with({ retry: NO_RETRY, readSeconds });
  }

  get size() {
    return this.#leases.size;
  }

  get nextRenewalAt() {
    return Math.min(...this.#activeLeases().map(({ renewAt }) => renewAt));
  }

  /** Track a lease that lasts for `duration` from `start`. */
  add(delivery, start, duration) {
    const renewAt = start + duration * uniform(this.#worker.random, ...RENEW_AT_FRACTION);
    this.#leases.set(delivery, { delivery, duration, renewAt });
    delivery.leaseDeadline = start + duration;
  }

  remove(delivery) {
    this.#leases.delete(delivery);
  }

  stopAll(reason) {
    for (const delivery of [...this.#leases.keys()]) delivery.stop(reason);
  }

  /** Run until the worker closes. Expiry has its own loop, so that a renewal that hangs cannot delay it. */
  async run() {
    const unsubscribe = this.#worker.clock.onStep?.((now) => this.#onClockStep(now));
    try {
      await Promise.all([this.#renewLoop(), this.#expiryLoop()]);
    } finally {
      unsubscribe?.();
    }
  }

  async #renewLoop() {
    const worker = this.#worker;
    while (!worker.closed) {
      const now = worker.clock.now(); // Read the clock first: detecting a step reschedules the leases.
      const due = this.#activeLeases().filter(({ renewAt }) => renewAt <= now);
      if (due.length) await this.#renewDue(due, now);
      else await worker.waitForChange(this.nextRenewalAt - now);
    }
  }

  async #expiryLoop() {
    const worker = this.#worker;
    while (!worker.closed) {
      const now = worker.clock.now();
      for (const { delivery } of this.#activeLeases()) {
        if (now >= this.#confirmBy && now >= delivery.leaseDeadline) delivery.stop("lease_expired");
      }
      const deadlines = this.#activeLeases().map(({ delivery }) => delivery.leaseDeadline);
      await worker.waitForChange(Math.max(this.#confirmBy, Math.min(...deadlines)) - now);
    }
  }

  #activeLeases() {
    return [...this.#leases.values()].filter(({ delivery }) => !LEASE_ENDED.includes(delivery.stopReason));
  }

  /**
   * Renew every lease after a suspend or a step of the wall clock. Only the server can tell the two apart, so no lease
   * expires for CONFIRM_SECONDS.
   */
  #onClockStep(now) {
    this.#worker.log.info("The machine was suspended or its clock was set.");
    // Repeated steps must not postpone expiry.
    if (now > this.#confirmBy + CONFIRM_SECONDS) this.#confirmBy = now + CONFIRM_SECONDS;
    for (const lease of this.#leases.values()) lease.renewAt = Math.min(lease.renewAt, now);
    this.#worker.notify();
  }

  async #renewDue(leases, now) {
    // Schedule the retry in advance. A successful renewal replaces it.
    const fraction = now < this.#confirmBy ? 0 : RETRY_AFTER_FRACTION;
    for (const lease of leases) lease.renewAt = now + Math.max(MIN_RETRY_SECONDS, lease.duration * fraction);
    const deliveries = leases.map(({ delivery }) => delivery);
    if (deliveries.length === 1) return this.renew(deliveries[0]);
    while (deliveries.length) await this.#renewBatch(deliveries.splice(0, MAX_RENEW_BATCH));
  }

  /** Renew one lease and send its unsent progress. API errors are logged, not thrown. */
  async renew(delivery) {
    const { event, generation, unsentProgress: progress } = delivery;
    const options = { lease_seconds: this.#worker.options.leaseSeconds, progress };
    try {
      const response = await this.#client.renew(event.event_id, generation, options);
      if (delivery.unsentProgress === progress) delivery.unsentProgress = null;
      this.#onRenewed(delivery, response.sent_at, response);
    } catch (error) {
      if (error instanceof errors.StaleClaim || error instanceof errors.NotFound) this.#onLost(delivery, error);
      else this.#onFailure(error, `event_id=${event.event_id}`);
      if (errors.isContentError(error)) delivery.unsentProgress = null;
    }
  }

  async #renewBatch(deliveries) {
    const sentAt = this.#worker.clock.now();
    const renew = deliveries.map(({ event, generation, unsentProgress }) => ({
      event_id: event.event_id,
      claim_generation: generation,
      lease_seconds: this.#worker.options.leaseSeconds,
      progress: unsentProgress ?? undefined,
    }));
    let results;
    try {
      results = await this.#client.settle({ renew });
    } catch (error) {
      if (!errors.isContentError(error)) return this.#onFailure(error, `count=${deliveries.length}`);
      // One delivery's progress is invalid. Renew separately, so that it does not block the others.
      for (const delivery of deliveries) await this.renew(delivery);
      return;
    }
    const resultsById = new Map(results.map((result) => [result.event_id, result]));
    for (const delivery of deliveries) {
      const result = resultsById.get(delivery.event.event_id);
      if (result?.error) this.#onLost(delivery, result.error);
      else if (result) this.#onRenewed(delivery, sentAt, result);
    }
  }

  #onRenewed(delivery, sentAt, response) {
    const worker = this.#worker;
    worker.downtime.recordSuccess();
    worker.logAccessRestored("renewing leases");
    const remainingMs = response.lease_remaining_ms ?? worker.options.leaseSeconds * 1000;
    if (this.#leases.has(delivery)) this.add(delivery, sentAt, remainingMs / 1000);
    worker.notify();
    if (response.cancel_requested) delivery.stop("cancel_requested");
  }

  #onLost(delivery, error) {
    this.#worker.log.warn(`Lease lost event_id=${delivery.event.event_id} reason=${error.reason ?? error.slug}`);
    delivery.stop("lease_lost");
  }

  #onFailure(error, logFields) {
    if (!(error instanceof errors.RestanteError)) throw error;
    if (this.#worker.downtime.recordFailure(error)) return;
    if (errors.isAccessError(error)) this.#worker.logAccessDenied("renewing leases", error);
    else this.#worker.log.warn(`Renewal failed ${logFields} error=${error.message}`);
  }
}
