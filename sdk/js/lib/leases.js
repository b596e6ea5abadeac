/** Renews the leases (visibility timeouts) of claimed events. */
import * as errors from "./errors.js";
import { uniform } from "./timing.js";

/**
 * @import { Worker } from "./agent.js"
 * @import { Delivery } from "./job/delivery.js"
 * @import { Claim, ClaimedEvent, Clock, Lease, RenewResponse, SdkError, SettleResult } from "./types.js"
 * @import { StopReason } from "./types.js"
 */

const MAX_RENEW_BATCH = 100;
/** Renewal starts after about a third of the lease, which leaves time for two retries before half of it is gone. */
const RENEW_AT_FRACTION = [0.28, 0.36];
const RETRY_AFTER_FRACTION = 0.08;
const MIN_RETRY_SECONDS = 0.2;
const MAX_RETRY_SECONDS = 5;
/** The longest time between renewals. A worker learns of a cancellation only when it renews. */
const MAX_RENEW_SECONDS = 20;
/** A request that starts this soon after a sleep may fail only because fetch reuses a dead connection. */
const RECONNECT_SECONDS = 1;

/** Return how long the event loop has run code, or 0 outside Node.js. */
function readBusySeconds() {
  // @ts-expect-error: The browser's type of `performance` lacks this method.
  return (performance.eventLoopUtilization?.().active ?? 0) / 1000;
}

/**
 * Renews a worker's leases, and resumes those that ran out during a sleep or an outage. Only the server decides that a
 * lease is lost. A handler is also stopped if its lease has run out and a request has failed, unless its steps only wait
 * for the server. Times are in seconds.
 */
export class LeaseRenewer {
  #worker;
  #client;
  /** @type {Map<Delivery, Lease>} */
  #leases = new Map();
  #wokeAt = -Infinity;
  #failingSince = null;

  /** @param {Worker} worker */
  constructor(worker) {
    this.#worker = worker;
    // A short timeout and no retries, so that a request that hangs leaves time for the next one.
    const timeout = Math.max(1, Math.min(10, worker.options.leaseSeconds / 10));
    this.#client = worker.client.withOptions({ maxRetries: 0, timeout });
  }

  get size() {
    return this.#leases.size;
  }

  get nextRenewalAt() {
    return Math.min(...this.#activeLeases().map(({ renewAt }) => renewAt));
  }

  /** Whether a lease has run out and may still be resumed. */
  get hasExpired() {
    return this.#findExpired().length > 0;
  }

  /**
   * Track a lease that lasts for `duration` from `start`.
   * @param {Delivery} delivery
   * @param {number} start
   * @param {number} duration
   */
  add(delivery, start, duration) {
    const renewAt = start + Math.min(MAX_RENEW_SECONDS, duration * uniform(this.#worker.random, ...RENEW_AT_FRACTION));
    // A response that was read only after a block must not erase the evidence of that block.
    const earlier = start + duration > this.#worker.clock.now() ? null : this.#leases.get(delivery);
    this.#leases.set(delivery, { delivery, duration, renewAt, busyAt: earlier?.busyAt ?? readBusySeconds() });
    delivery.hasBlocked = null;
    delivery.leaseDeadline = start + duration;
  }

  /** @param {Delivery} delivery */
  remove(delivery) {
    this.#leases.delete(delivery);
  }

  /** Return the IDs of a claim's events whose runs may fail, or have an unreported failure. */
  listRunning(claimId) {
    const deliveries = [...this.#leases.keys(), ...this.#worker.fetcher.lateFailures.keys()];
    return deliveries.filter((delivery) => delivery.claimId === claimId).map(({ event }) => event.event_id);
  }

  /**
   * Treat a lease as run out, because the server has refused its generation.
   * @param {Delivery} delivery
   */
  planResumption(delivery) {
    this.#failingSince = null;
    const lease = this.#leases.get(delivery);
    if (lease) lease.renewAt = delivery.leaseDeadline = this.#worker.clock.now();
    this.#worker.notify();
  }

  /** Record that a step was saved. If renewals have been failing, they need not wait for their next retry. */
  recordServerReached() {
    this.#worker.downtime.recordSuccess();
    if (this.#failingSince === null) return;
    const now = this.#worker.clock.now();
    for (const lease of this.#leases.values()) lease.renewAt = Math.min(lease.renewAt, now);
    this.#worker.notify();
  }

  /**
   * Give running handlers their own events, and return the claim's other events. A claim that began before a sleep can
   * take an event whose lease ran out during that sleep.
   * @param {Claim} claim
   */
  returnToHandlers(claim) {
    const running = this.#findExpired().filter(({ onWait, stopReason }) => onWait && !stopReason);
    return claim.events.filter((event) => {
      const delivery = running.find((held) => held.event.event_id === event.event_id);
      if (delivery?.generation !== event.claim_generation - 1) return true;
      this.#worker.fetcher.lapsedClaims.add(delivery.claimId);
      this.#continueUnder(delivery, event, claim);
      return false;
    });
  }

  /** @param {StopReason} reason */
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
      if (this.#failingSince !== null) {
        for (const delivery of this.#findExpired()) if (!delivery.handlerRun?.isSaving) delivery.stop("lease_expired");
      }
      const deadlines = this.#activeLeases().map(({ delivery }) => delivery.leaseDeadline);
      await worker.waitForChange(Math.min(...deadlines.filter((deadline) => deadline > now)) - now);
    }
  }

  #activeLeases() {
    return [...this.#leases.values()].filter(({ delivery }) => delivery.stopReason !== "lease_lost");
  }

  #findExpired() {
    const now = this.#worker.clock.now();
    return this.#activeLeases().flatMap(({ delivery }) => (delivery.leaseDeadline <= now ? [delivery] : []));
  }

  /** Forget earlier failures and confirm every lease, after a suspend or a step of the wall clock. */
  #onClockStep(now) {
    this.#worker.log.info("The machine was suspended or its clock was set.");
    this.#wokeAt = now;
    this.#failingSince = null;
    this.#worker.schedule.forgetFailures();
    for (const lease of this.#leases.values()) lease.renewAt = Math.min(lease.renewAt, now);
    this.#worker.notify();
  }

  /**
   * @param {Lease[]} leases
   * @param {number} now
   */
  async #renewDue(leases, now) {
    const [live, expiredClaims] = [[], new Set()];
    for (const lease of leases) {
      const { leaseDeadline, claimId } = lease.delivery;
      let delay = Math.min(MAX_RETRY_SECONDS, lease.duration * RETRY_AFTER_FRACTION);
      if (leaseDeadline > now) live.push(lease.delivery);
      else {
        expiredClaims.add(claimId);
        const hasSlept = this.#wokeAt > leaseDeadline - lease.duration;
        const wasBusy = readBusySeconds() - lease.busyAt > this.#worker.options.leaseSeconds / 2;
        lease.delivery.hasBlocked ??= wasBusy && lease.delivery.onWait !== null && !hasSlept;
        // Retry soon at first, because a laptop may be awake for only a few seconds.
        delay = Math.min(MAX_RENEW_SECONDS, (now - Math.max(leaseDeadline, this.#wokeAt)) / 4);
      }
      lease.renewAt = now + Math.max(MIN_RETRY_SECONDS, delay); // A success replaces this retry.
    }
    if (live.length === 1) await this.renew(live[0]);
    else while (live.length) await this.#renewBatch(live.splice(0, MAX_RENEW_BATCH));
    for (const claimId of expiredClaims) await this.#resume(claimId);
  }

  /** Get back the leases of one claim, and stop the handlers that get none. */
  async #resume(claimId) {
    const worker = this.#worker;
    const listHeld = () =>
      this.#activeLeases().flatMap(({ delivery }) => (delivery.claimId === claimId ? [delivery] : []));
    const generations = Object.fromEntries(listHeld().map(({ event, generation }) => [event.event_id, generation]));
    const options = { consumer: worker.consumer, leaseSeconds: worker.options.leaseSeconds };
    const sentAt = worker.clock.now();
    /** @type {Claim} */
    let claim;
    try {
      claim = await this.#client.leases.resume(claimId, generations, {
        ...options,
        running: this.listRunning(claimId),
      });
    } catch (error) {
      return this.#onFailure(error, listHeld(), sentAt);
    }
    this.#onSuccess();
    for (const delivery of listHeld()) {
      const id = delivery.event.event_id;
      const event = claim.events.find(({ event_id }) => event_id === id);
      if (event) this.#continueUnder(delivery, event, claim);
      // During a claim, it may be this worker that has taken the event.
      else if (!worker.isClaiming) {
        worker.log.warn(
          `The lease cannot be resumed, because the event has ended or has another holder event_id=${id}`,
        );
        delivery.stop("lease_lost");
      }
    }
    worker.notify();
  }

  /**
   * @param {Delivery} delivery
   * @param {ClaimedEvent} event
   * @param {Claim} claim
   */
  #continueUnder(delivery, { event_id, claim_generation, fence, lease_remaining_ms, steps }, claim) {
    this.#worker.log.info(`Resumed event_id=${event_id} generation=${claim_generation}`);
    Object.assign(delivery.event, { claim_generation, fence });
    if (steps) delivery.event.steps = { ...delivery.event.steps, ...steps };
    delivery.claimId = claim.claim_id;
    if (delivery.run) delivery.run = { ...delivery.run }; // Send it again, with sinceGeneration.
    this.add(delivery, claim.sent_at, lease_remaining_ms / 1000);
  }

  /**
   * Renew one lease and send its unsent progress. API errors are logged, not thrown.
   * @param {Delivery} delivery
   */
  async renew(delivery) {
    const { event, generation, unsentProgress: progress, unsentRun: run } = delivery;
    const options = { leaseSeconds: this.#worker.options.leaseSeconds, progress, run };
    const sentAt = this.#worker.clock.now();
    try {
      const response = await this.#client.renew(event.event_id, generation, options);
      if (delivery.unsentProgress === progress) delivery.unsentProgress = null;
      delivery.sentRun = run ?? delivery.sentRun;
      this.#onRenewed(delivery, response.sent_at, response);
    } catch (error) {
      if (error instanceof errors.StaleClaim || error instanceof errors.NotFound) this.planResumption(delivery);
      else if (errors.isContentError(error)) {
        this.#worker.log.warn(
          `The server rejected the progress report event_id=${event.event_id} error=${error.message}`,
        );
        Object.assign(delivery, { unsentProgress: null, sentRun: run });
      } else this.#onFailure(error, [delivery], sentAt);
    }
  }

  /** @param {Delivery[]} deliveries */
  async #renewBatch(deliveries) {
    const sentAt = this.#worker.clock.now();
    const renew = deliveries.map(({ event, generation, unsentProgress, unsentRun }) => ({
      eventId: event.event_id,
      claimGeneration: generation,
      leaseSeconds: this.#worker.options.leaseSeconds,
      progress: unsentProgress ?? undefined,
      run: unsentRun ?? undefined,
    }));
    /** @type {Claim["results"]} */
    let results;
    try {
      results = await this.#client.leases.settle({ renew });
    } catch (error) {
      if (!errors.isContentError(error)) return this.#onFailure(error, deliveries, sentAt);
      // One delivery's progress is invalid. Renew separately, so that it does not block the others.
      for (const delivery of deliveries) await this.renew(delivery);
      return;
    }
    const resultsById = new Map(results.map((result) => [result.event_id, result]));
    for (const [index, delivery] of deliveries.entries()) {
      const result = resultsById.get(delivery.event.event_id);
      if (result?.error) this.planResumption(delivery);
      else if (result) {
        delivery.sentRun = renew[index].run ?? delivery.sentRun;
        this.#onRenewed(delivery, sentAt, result);
      }
    }
  }

  /**
   * @param {Delivery} delivery
   * @param {number} sentAt
   * @param {RenewResponse | SettleResult} response
   */
  #onRenewed(delivery, sentAt, response) {
    const worker = this.#worker;
    this.#onSuccess();
    const remainingMs = response.lease_remaining_ms ?? worker.options.leaseSeconds * 1000;
    if (this.#leases.has(delivery)) this.add(delivery, sentAt, remainingMs / 1000);
    worker.notify();
    if (response.cancel_requested) delivery.stop("cancel_requested");
  }

  #onSuccess() {
    this.#failingSince = null;
    this.#worker.downtime.recordSuccess();
    this.#worker.logAccessRestored("renewing leases");
  }

  /**
   * @param {SdkError} error
   * @param {Delivery[]} deliveries
   * @param {number} sentAt
   */
  #onFailure(error, deliveries, sentAt) {
    if (!(error instanceof errors.RestanteError)) throw error;
    const worker = this.#worker;
    const now = worker.clock.now();
    if (sentAt < this.#wokeAt + RECONNECT_SECONDS) return;
    this.#failingSince ??= sentAt;
    let givesUp;
    if (errors.isAccessError(error)) {
      worker.logAccessDenied("renewing leases", error);
      if (!error.slug?.startsWith("signature-")) for (const delivery of deliveries) delivery.stop("access_denied");
      givesUp = !worker.shouldWaitForAccess(error);
    } else {
      const isDowntime = worker.downtime.recordFailure(error);
      if (!isDowntime) worker.log.warn(`Renewal failed count=${deliveries.length} error=${error.message}`);
      givesUp =
        !errors.isTransientError(error) || now - this.#failingSince >= (worker.options.giveUpSeconds ?? Infinity);
    }
    if (givesUp && deliveries.every(({ leaseDeadline }) => leaseDeadline <= now)) worker.fail(error);
    worker.notify();
  }
}
