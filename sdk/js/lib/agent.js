/**
 * The agent's main loop. Start reading here.
 *
 * Worker.run() claims events through the Fetcher and calls Worker.#handle() for each of them. While a handler runs,
 * leases.js renews its lease. When it returns, settle.js holds the outcome, which usually travels with the next claim.
 * prefetch.js decides how many events to claim, and outage.js pauses the claims after a handler reports an outage.
 * job/handler_run.js calls the handler, and implements its steps and questions.
 */

import { DowntimeLog } from "./downtime.js";
import { randomId } from "./encoding.js";
import * as errors from "./errors.js";
import { checkFunction, checkHandler, escapeLog, HANDLER_OPTIONS } from "./handler_options.js";
import { Delivery } from "./job/delivery.js";
import { HandlerRun } from "./job/handler_run.js";
import { Ack, leaseOutcome, outcomeOfStop } from "./job/outcomes.js";
import { LeaseRenewer } from "./leases.js";
import { checkNames, checkRange, omitUndefined } from "./options.js";
import { OutageWait } from "./outage.js";
import { platform } from "./platform.js";
import { MAX_WAIT_SECONDS, PrefetchSize, releaseUnstarted } from "./prefetch.js";
import { Settler } from "./settle.js";
import { WorkerStepStore } from "./step_store.js";
import { NotificationListener, SharedStream } from "./stream.js";
import { fetchCurrentState, positionAfterGap } from "./sync.js";
import { PollSchedule, SCOPE_RETRY_SECONDS, uniform } from "./timing.js";

/**
 * @import { AgentOptions, Claim, ClaimRequest, Client, Handler, Log, Outcome } from "./types.js"
 * @import { Position, Reservation, SdkError, Settlement, StateStore, Summary, WorkerOptions } from "./types.js"
 */

/** How long handlers may take to return after their signal is aborted at shutdown. */
const ABORT_GRACE_SECONDS = 5;
const SHUTDOWN_RETRY = { attempts: 3, budgetSeconds: 3 };
/**
 * How long a claim with acks waits for the next event, and so delays their results and a stop. A stop does not abort
 * it. Behind a proxy, the server could still claim an event for the request.
 */
const LONG_POLL_SECONDS = 1;
/** Claims wait only this long after an empty claim, because only those advance the saved position. */
const LONG_POLL_WINDOW_SECONDS = 10;
/** How often a worker without a stream requests the head of the inbox. */
const HEAD_REFRESH_SECONDS = 600;
const DEFAULT_LIMITS = { concurrency: 1, maxWaiting: 32, leaseSeconds: 60, drainSeconds: 20 };
const DEFAULT_OPTIONS = { ...DEFAULT_LIMITS, stream: true, prefetch: true, ...HANDLER_OPTIONS };
const OPTIONS = [...Object.keys(DEFAULT_OPTIONS), "projects", "consumer", "recovery"];

/** Runs a handler for each event in an inbox. types/agent.d.ts documents the options. */
export class Agent {
  /** @type {AgentOptions} */
  #options;
  /** @type {Worker | null} */
  #worker = null;
  #stoppedBeforeRun = false;

  /**
   * @param {Client} client
   * @param {Handler} handler
   * @param {AgentOptions} [options]
   */
  constructor(client, handler, options = {}) {
    this.#options = { ...DEFAULT_OPTIONS, ...omitUndefined(checkNames("Agent", OPTIONS, options)) };
    checkArguments(client, handler, this.#options);
    this.client = client;
    this.handler = handler;
  }

  /** Handle events until stopped, or until the inbox is empty. Resolves to the number of events by outcome. */
  async run({ untilEmpty = false, giveUpSeconds = 60, handleSignals = true, ...unknown } = {}) {
    checkNames("run", ["untilEmpty", "giveUpSeconds", "handleSignals"], unknown);
    if (giveUpSeconds !== null) checkRange("giveUpSeconds", giveUpSeconds, 0);
    if (this.#worker !== null) {
      throw new errors.ConfigurationError("This agent is already running. Wait for run() to finish.");
    }
    const options = { ...this.#options, untilEmpty, giveUpSeconds: untilEmpty ? giveUpSeconds : null };
    this.#worker = new Worker(this.client, this.handler, options, escapeLog(options.log));
    if (this.#stoppedBeforeRun) this.#worker.stop();
    const removeSignalHandlers = handleSignals ? platform.onStopSignal(() => this.#worker.stop("signal")) : null;
    try {
      return await this.#worker.run();
    } finally {
      removeSignalHandlers?.();
      this.#worker = null;
      this.#stoppedBeforeRun = false;
    }
  }

  /** Stop claiming and let running handlers finish. A second call aborts the handlers. */
  stop() {
    if (this.#worker === null) this.#stoppedBeforeRun = true;
    else this.#worker.stop();
  }
}

/**
 * Throw for a mistake in the program now, so that no event is charged for it.
 * @param {Client} client
 * @param {Handler} handler
 * @param {AgentOptions} options
 */
function checkArguments(client, handler, { projects, recovery, log, outageErrors, ...limits }) {
  checkRange("concurrency", limits.concurrency, 1, 1000);
  checkRange("maxWaiting", limits.maxWaiting, 0, 1000);
  checkRange("leaseSeconds", limits.leaseSeconds, 1, 43_200);
  checkRange("drainSeconds", limits.drainSeconds, 0);
  if (!client?.core) throw new errors.ConfigurationError("client is not a Client. Call new Agent(client, handler).");
  checkHandler(handler, { log, outageErrors });
  if (recovery) checkFunction("recovery", recovery);
  if (projects && !Array.isArray(projects)) {
    throw new errors.ConfigurationError(`projects must be an array, but its type is ${typeof projects}.`);
  }
}

/**
 * One run of an Agent. The claim loop, the lease renewer and the notification stream run concurrently and share this object.
 * A loop that changes shared state calls notify(), which wakes the others from waitForChange().
 */
export class Worker {
  // run() sets the state store and the consumer name.
  /** @type {StateStore} */
  state = null;
  consumer = null;
  /** @type {Reservation} */
  reservation = null;
  /**
   * The newest known position of the inbox.
   * @type {Position | null}
   */
  head = null;
  /** Whether the server has accepted the credentials, and whether it has allowed a claim, during this run. */
  hasAuthenticated = false;
  hasClaimed = false;
  isClaiming = false;
  /** Set when shutdown is complete. The background loops then exit. */
  closed = false;
  #stoppedAt = null;
  #stopSources = new Set();
  #fatalError = null;
  #denials = new Map();
  /**
   * Aborted by notify(). It exists only while a loop waits.
   * @type {AbortController | null}
   */
  #changed = null;
  #prefetch;
  #outage;
  #stepStore;
  #busySlots = 0;
  /**
   * The deliveries whose handlers wait for another agent.
   * @type {Set<Delivery>}
   */
  #asking = new Set();
  /**
   * The prefetched deliveries that wait for a slot, and the time at which they are released.
   * @type {Delivery[]}
   */
  #waiting = [];
  #waitingUntil = Infinity;
  /** A settle request that was overdue because the handlers kept timers from running. */
  #lateFlush = null;
  /** @type {Summary} */
  #summary = {
    claimed: 0,
    acked: 0,
    known: 0,
    released: 0,
    failed: 0,
    rejected: 0,
    stale: 0,
    stopped: 0,
    unsettled: 0,
  };

  /**
   * @param {Client} client
   * @param {Handler} handler
   * @param {WorkerOptions} options
   * @param {Log} log
   */
  constructor(client, handler, options, log) {
    const { clock, random } = client.core;
    this.client = client;
    this.handler = handler;
    this.options = options;
    this.log = log;
    this.clock = clock;
    this.random = random;
    this.schedule = new PollSchedule({ random, now: clock.now() });
    this.#prefetch = new PrefetchSize(options);
    this.#outage = new OutageWait(log, clock);
    this.downtime = new DowntimeLog(log, clock);
    this.fetcher = new Fetcher(this);
    this.leases = new LeaseRenewer(this);
    this.settler = new Settler(this);
    this.#stepStore = new WorkerStepStore(this);
  }

  async run() {
    const { core } = this.client;
    core.requireCredentials();
    await core.store.use(this.log, (state) => this.#runAsConsumer(state));
    if (this.#fatalError !== null) throw this.#fatalError;
    return { ...this.#summary };
  }

  /** @param {StateStore} state */
  async #runAsConsumer(state) {
    this.state = state;
    this.reservation = await this.state.consumer(this.options.consumer);
    this.consumer = this.reservation.name;
    try {
      await this.fetcher.loadPosition();
      await this.#runLoops();
    } finally {
      await this.reservation.free();
    }
  }

  async #runLoops() {
    const StreamClass = platform.canShareStream() ? SharedStream : NotificationListener;
    const stream = this.options.stream ? new StreamClass(this) : null;
    const loops = [this.leases.run(), this.#deadlineLoop(), stream?.run()].map((loop) => this.#supervise(loop));
    await this.#claimLoop().catch((error) => this.fail(error));
    await this.#drain();
    this.close();
    stream?.abort();
    await Promise.all(loops);
  }

  async #claimLoop() {
    let limit = 0;
    for (;;) {
      const free = await this.#waitForFreeSlots();
      if (!free) return;
      limit = Math.max(limit, free); // A retry may return the events of the claim that failed.
      // An empty claim proves that the inbox is empty only if the worker held no event. Settling an event can make the
      // next event of its ordering key claimable.
      const wasIdle = this.leases.size === 0;
      const selection = this.#outage.isActive
        ? { limit: 1, probe: true }
        : { limit, prefetch: this.#prefetch.next(limit) };
      this.isClaiming = true;
      const claim = await this.fetcher.claim(selection);
      this.isClaiming = false;
      if (claim === null) continue;
      this.#prefetch.recordClaim(claim.events);
      this.#dispatch(claim, limit);
      limit = 0;
      const isEmpty = !(claim.events.length || claim.claimable || claim.spent);
      if (this.options.untilEmpty && wasIdle && isEmpty) return this.#outage.throwIfPostponed();
    }
  }

  /**
   * The number of handlers that may be running. A handler that waits for another agent adds a slot for that time, or
   * two agents that ask each other would both wait forever.
   */
  get #slots() {
    return this.options.concurrency + Math.min(this.#asking.size, this.options.maxWaiting);
  }

  /** Wait until a claim is due and a handler slot is free. Return the number of free slots, or 0 after stop(). */
  async #waitForFreeSlots() {
    let hasLingered = false;
    while (this.#stoppedAt === null) {
      // An event whose outcome is being sent counts as a slot, so that claims cannot outrun a slow or failing settle.
      const free = this.#slots - Math.max(this.#busySlots, this.leases.size - this.settler.queued);
      if (!this.leases.size) this.#outage.limitWait(this.options.giveUpSeconds ?? Infinity);
      const delay = Math.max(this.schedule.dueAt(), this.#outage.dueAt(this.#asking)) - this.clock.now();
      // A claim could take an event whose lease is about to be resumed.
      const canClaim = free > 0 && !this.#waiting.length && !this.leases.hasExpired;
      if (canClaim && delay <= 0) {
        if (hasLingered || this.#busySlots === 0) return free;
        await this.sleep(this.#prefetch.lingerSeconds, () => this.#busySlots === 0);
        hasLingered = true;
        continue;
      }
      if (canClaim) this.settler.flush(); // No claim is due that could carry the outcomes.
      await this.waitForChange(canClaim ? delay : Infinity);
    }
    return 0;
  }

  /**
   * Start at least the first `limit` events of a claim, and let the others wait for a slot. After stop(), start none.
   * @param {Claim} claim
   * @param {number} limit
   */
  #dispatch(claim, limit) {
    const claimed = this.leases.returnToHandlers(claim).map((event) => new Delivery(event, this.clock));
    for (const delivery of claimed) {
      delivery.agentId = this.client.agentId;
      delivery.claimId = claim.claim_id;
      this.leases.add(delivery, claim.sent_at, delivery.event.lease_remaining_ms / 1000);
    }
    const deliveries = this.#outage.isActive && claimed.length ? this.#keepProbe(claimed) : claimed;
    const starting = this.#stoppedAt === null ? Math.max(limit, this.#slots - this.#busySlots) : 0;
    this.#waiting = deliveries.splice(starting);
    this.#waitingUntil = this.clock.now() + MAX_WAIT_SECONDS;
    for (const delivery of deliveries) this.#supervise(this.#runSlot(delivery));
    this.notify();
  }

  /**
   * Release all deliveries but the one to try during an outage. Returns an array with that one, if any.
   * @param {Delivery[]} deliveries
   */
  #keepProbe(deliveries) {
    const isDue = this.#outage.dueAt(this.#asking) <= this.clock.now(); // The outage may have begun during the claim.
    if (isDue) this.#outage.startProbe(deliveries[0]);
    this.#releaseUnstarted(deliveries.splice(isDue ? 1 : 0));
    return deliveries;
  }

  /**
   * Handle `delivery`, and then waiting deliveries until none is left.
   * @param {Delivery} delivery
   */
  async #runSlot(delivery) {
    this.#busySlots += 1;
    try {
      for (; delivery; delivery = await this.#takeWaiting()) {
        const startedAt = this.clock.now();
        await this.#handle(delivery);
        this.#prefetch.recordHandler(this.clock.now() - startedAt);
      }
    } finally {
      if (delivery) this.leases.remove(delivery); // The state store threw, which ends the run.
      this.#busySlots -= 1;
      this.notify();
    }
  }

  /**
   * Return the next waiting delivery, or null. Handlers that never yield to the event loop block timers and sockets. So
   * the deadlines are checked here too, and an overdue request completes before the next handler starts.
   */
  async #takeWaiting() {
    while (this.#waiting.length) {
      this.#lateFlush = this.#enforceDeadlines()?.then(() => (this.#lateFlush = null)) ?? this.#lateFlush;
      if (this.#lateFlush === null) return this.#waiting.shift();
      await this.#lateFlush;
    }
    return null;
  }

  async #deadlineLoop() {
    while (!this.closed) {
      this.#enforceDeadlines();
      const deadline = Math.min(this.settler.flushAt, this.#waiting.length ? this.#waitingUntil : Infinity);
      await this.waitForChange(deadline - this.clock.now());
    }
  }

  /** Release the deliveries and send the outcomes that have waited too long. Returns the request's promise, or null. */
  #enforceDeadlines() {
    const now = this.#stoppedAt === null ? this.clock.now() : Infinity; // After stop(), nothing waits.
    if (this.#waiting.length && (now >= this.#waitingUntil || this.#outage.isActive)) return this.#releaseWaiting();
    return this.settler.queued && now >= this.settler.flushAt ? this.settler.flush() : null;
  }

  #releaseWaiting() {
    this.#prefetch.reset();
    return this.#releaseUnstarted(this.#waiting.splice(0));
  }

  /**
   * Return deliveries to the inbox. The summary does not count them.
   * @param {Delivery[]} deliveries
   */
  #releaseUnstarted(deliveries) {
    const releases = deliveries.map((delivery) => {
      this.#logEvent(`Releasing a prefetched event event_id=${delivery.event.event_id}`);
      return this.#supervise(this.#settle(delivery, releaseUnstarted(delivery.event), () => this.schedule.pollNow()));
    });
    this.settler.flush();
    return Promise.all(releases);
  }

  /**
   * Call the handler, unless the event was finished earlier, and pass the outcome to the settler.
   * @param {Delivery} delivery
   */
  async #handle(delivery) {
    const { event } = delivery;
    const finished = await this.state.find(event.event_id);
    const start = this.#outage.startHandler(delivery);
    if (start === null) return this.#releaseUnstarted([delivery]);
    this.#summary.claimed += 1;
    this.#logEvent(`Claimed event_id=${event.event_id} generation=${event.claim_generation}`);
    delivery.skipped = finished !== null;
    const outcome = finished === null ? await this.#callHandler(delivery) : new Ack(finished.result);
    if (this.closed) return; // The handler has outlived the shutdown, which has released its lease.
    const isInOutage = this.#updateOutage(delivery, start, leaseOutcome(outcome));
    // Record the result first, so that a lost ack does not run the handler twice. A turn is not recorded: it is atomic,
    // so if its event is delivered again, none of the turn has happened.
    if (finished === null && outcome instanceof Ack) await this.state.add(event.event_id, outcome.result);
    // Settling may make the next event of the ordering key claimable. The first poll is a claim that carries the
    // outcome. The second is for an outcome that was sent in another way.
    const mustPoll = event.ordering_key || this.options.untilEmpty || isInOutage;
    if (mustPoll) this.schedule.pollNow();
    const settled = this.#settle(delivery, outcome, (result) => {
      const key = finished !== null && result === "acked" ? "known" : result;
      this.#logEvent(`Finished event_id=${event.event_id} outcome=${key}`);
      this.#summary[key] += 1;
      this.schedule.leaseEnded();
      // After a release, the response to a claim says when the retry is due.
      if (mustPoll || result === "released" || delivery.stopReason !== null) this.schedule.pollNow();
    });
    this.#supervise(settled);
    if (!this.settler.isQueued(delivery)) await settled; // An outcome with its own request keeps the slot.
  }

  /**
   * Let a settlement begin, extend or end an outage, and set its delay. Returns whether there is or was an outage.
   * @param {Delivery} delivery
   * @param {{step: number, at: number}} start
   * @param {Settlement} settlement
   */
  #updateOutage(delivery, start, settlement) {
    const wasActive = this.#outage.isActive;
    if (settlement?.outage) {
      const { outage, delaySeconds: seconds } = settlement;
      settlement.delaySeconds = this.#outage.recordOutage(delivery, start, outage.reason, seconds);
    } else {
      this.#outage.recordResult(delivery, start, settlement);
    }
    return wasActive || this.#outage.isActive;
  }

  #logEvent(text) {
    if (!this.#outage.isActive) this.log.info(text);
  }

  /**
   * @param {Delivery} delivery
   * @returns {Promise<Outcome | null>}
   */
  async #callHandler(delivery) {
    if (delivery.leaseRemainingMs === 0) delivery.stop("lease_expired"); // The machine has slept since the claim.
    if (delivery.stopReason !== null) return outcomeOfStop(delivery);
    let waits = 0;
    delivery.onWait = (change) => {
      waits += change;
      if (waits) this.#asking.add(delivery);
      else this.#asking.delete(delivery);
      this.notify();
    };
    delivery.handlerRun = new HandlerRun(delivery, this.#stepStore);
    try {
      return (await delivery.handlerRun.execute(this.handler, this.options.outageErrors)).outcome;
    } finally {
      delivery.onWait = null; // A call that the handler did not await can outlive it.
      this.#asking.delete(delivery);
    }
  }

  /**
   * Send an outcome unless it is null, stop tracking the lease, and call `onSettled` with a key of the summary.
   * @param {Delivery} delivery
   * @param {Outcome} outcome
   * @param {(summaryKey: string) => void} onSettled
   */
  async #settle(delivery, outcome, onSettled) {
    let result = "unsettled";
    try {
      result = outcome === null ? "stopped" : await this.settler.settle(delivery, outcome);
    } finally {
      this.leases.remove(delivery);
      if (delivery.stopReason === "lease_lost") this.fetcher.addLostRun(delivery, leaseOutcome(outcome));
      onSettled(result);
      this.notify();
    }
  }

  /** Wait for the handlers, then abort those that still run, then release whatever is still leased. */
  async #drain() {
    if (this.#stoppedAt === null) this.stop();
    const isIdle = () => this.leases.size === 0;
    // The deadline is read again after every change, because fail() and a second stop() move it.
    const remaining = () => this.#stoppedAt + this.options.drainSeconds - this.clock.now();
    while (!isIdle() && remaining() > 0) await this.waitForChange(remaining());
    if (!isIdle() && !this.#fatalError) {
      this.log.warn(
        "Stopping before all events are finished, so their unsaved work may be repeated. To wait longer, " +
          `increase drainSeconds. count=${this.leases.size}`,
      );
    }
    this.leases.stopAll("shutdown");
    this.settler.isGivingUp = true;
    this.notify();
    await this.sleep(ABORT_GRACE_SECONDS, isIdle);
    if (isIdle() && !this.fetcher.mayHoldLeases) return;
    try {
      const client = this.client.withOptions({ maxRetries: SHUTDOWN_RETRY, timeout: 5 });
      await this.fetcher.recoverAttempts(client);
      await client.leases.releaseAll({ consumer: this.consumer });
    } catch (error) {
      if (!(error instanceof errors.RestanteError)) throw error;
      this.log.warn(`Could not release the leases, so they will expire: ${error.message}`);
    }
  }

  /** End the run if a background task throws. Otherwise the worker would look alive and do nothing. */
  async #supervise(task) {
    try {
      await task;
    } catch (error) {
      if (!this.closed) this.fail(new errors.ConfigurationError(`The worker failed: ${error}`, { cause: error }));
    }
  }

  get isStopping() {
    return this.#stoppedAt !== null;
  }

  /**
   * Stop claiming. A second request from the same source also ends the wait for running handlers. The sources count
   * separately, because the application's own signal handler may call Agent.stop() too.
   */
  stop(source = "application") {
    this.#stoppedAt = this.#stopSources.has(source) ? -Infinity : (this.#stoppedAt ?? this.clock.now());
    this.#stopSources.add(source);
    this.notify();
  }

  /**
   * Stop because of an error that retrying cannot fix. run() throws the first such error.
   * @param {SdkError} error
   */
  fail(error) {
    if (this.#fatalError === null) this.log.error(`Stopping because of an error: ${error.message}`);
    this.#fatalError ??= error;
    this.#stoppedAt = -Infinity;
    this.notify();
  }

  close() {
    this.closed = true;
    this.notify();
  }

  notify() {
    const changed = this.#changed;
    this.#changed = null;
    changed?.abort("changed"); // Without a reason, abort() creates an exception with a stack trace.
  }

  /** Resolve at the next notify(), or after `seconds`. */
  waitForChange(seconds) {
    this.#changed ??= createNotifier();
    return this.clock.sleep(Math.max(0, seconds), this.#changed.signal);
  }

  /** Resolve after `seconds`, or earlier if the worker closes or `isDone()` is true after a change. */
  async sleep(seconds, isDone = () => false) {
    const until = this.clock.now() + seconds;
    while (!this.closed && !isDone() && this.clock.now() < until) await this.waitForChange(until - this.clock.now());
  }

  /**
   * Return whether to keep retrying after `error`. A member may restore access that worked earlier in this run.
   * @param {SdkError} error
   */
  shouldWaitForAccess(error) {
    const workedBefore = error instanceof errors.InsufficientScope ? this.hasClaimed : this.hasAuthenticated;
    return !this.options.untilEmpty && workedBefore && errors.isAccessError(error);
  }

  /**
   * Log that the server denies `activity`, once per reason instead of once per request.
   * @param {string} activity
   * @param {SdkError} error
   */
  logAccessDenied(activity, error) {
    const reason = describeDenial(error);
    if (this.#denials.get(activity) === reason) return;
    this.#denials.set(activity, reason);
    this.log.warn(`Access denied for ${activity}: ${reason.replace(/\.$/, "")}. Retrying until access is restored.`);
  }

  logAccessRestored(activity) {
    if (this.#denials.delete(activity)) this.log.warn(`Access restored for ${activity}`);
  }
}

function createNotifier() {
  const controller = new AbortController();
  platform.allowManyListeners(controller.signal); // Every delivery may be waiting on it.
  return controller;
}

/**
 * Describe an access error without its request ID, so that repeated errors compare equal.
 * @param {SdkError} error
 */
function describeDenial(error) {
  if (error instanceof errors.InsufficientScope && error.requiredScope) return `missing scope ${error.requiredScope}`;
  if (error instanceof errors.OAuthError) return error.description || error.error;
  return error instanceof errors.ApiError ? error.problem.detail || error.slug : error.message;
}

/**
 * Explain why the agent cannot continue from its saved position.
 * @param {errors.CursorGone} gone
 */
function describeCursorGone({ reason, lost }) {
  if (reason === "epoch") return "The server was restored from a backup, so recent events may be missing or repeated";
  const counts = lost?.count === undefined ? "" : ` (${lost.count} in total, ${lost.unsettled ?? 0} unfinished)`;
  return `Events reached the end of the retention period while this agent was away${counts}`;
}

/** Sends a worker's claim requests. It does not retry: it reports each result to the schedule, which sets the delay. */
class Fetcher {
  /** The IDs of claims that may have attempts to get back, and no handler. */
  lapsedClaims = new Set();
  /**
   * Maps each Delivery that failed without a lease to its unreported error.
   * @type {Map<Delivery, any>}
   */
  lateFailures = new Map();
  #worker;
  #client;
  /** @type {Position | null} */
  #position = null;
  /** The ID of a claim that has no response yet. Repeating it returns the same events instead of new ones. */
  #pendingClaimId = null;
  #pendingSince = 0;
  #longPollUntil = -Infinity;
  /** @type {errors.CursorGone | null} */
  #cursorGone = null;
  #cursorGoneCount = 0;
  #loggedThrottle = null;
  #hasSettledAbandoned = false;
  #headRequestedAt;
  #deniedUntilByProject = new Map();

  /** @param {Worker} worker */
  constructor(worker) {
    this.#worker = worker;
    this.#client = worker.client.withOptions({ maxRetries: 0 });
    this.#headRequestedAt = worker.clock.now();
  }

  async loadPosition() {
    this.#position = await this.#worker.state.position();
  }

  /** Whether the server may hold leases for this consumer that no handler is working on. */
  get mayHoldLeases() {
    return this.#pendingClaimId !== null || this.lapsedClaims.size > 0 || this.lateFailures.size > 0;
  }

  /**
   * Send the queued outcomes and claim events. Returns the response, or null after a temporary failure.
   * Throws fatal errors.
   * @param {Pick<ClaimRequest, "limit" | "prefetch" | "probe">} selection
   */
  async claim(selection) {
    this.#worker.schedule.claimStarted();
    try {
      if (!this.#hasSettledAbandoned) await this.#settleAbandoned();
      await this.recoverAttempts(this.#client);
      if (this.#cursorGone !== null) await this.#recover(this.#cursorGone);
      await this.#refreshHead();
      return await this.#sendClaim(selection);
    } catch (error) {
      this.#handleError(error);
      return null;
    }
  }

  /** @param {Pick<ClaimRequest, "limit" | "prefetch" | "probe">} options */
  async #sendClaim({ limit, prefetch, probe }) {
    const worker = this.#worker;
    const { head, options } = worker;
    const allowed = this.#allowedProjects();
    if (this.#pendingClaimId === null) this.#pendingSince = worker.clock.now();
    this.#pendingClaimId ??= randomId();
    /** @type {ClaimRequest} */
    const fields = {
      limit,
      prefetch,
      probe,
      waitSeconds: !probe && this.#shouldWait() ? LONG_POLL_SECONDS : null,
      leaseSeconds: options.leaseSeconds,
      consumer: worker.consumer,
      claimId: this.#pendingClaimId,
      resumable: true,
      projects: allowed.length ? allowed : options.projects,
      afterCursor: this.#position?.cursor,
      epoch: this.#position?.epoch,
    };
    const hasOutcomes = worker.settler.queued > 0;
    /** @type {Claim} */
    let claim;
    try {
      claim = await worker.settler.sendWith((settlements) => this.#client.claim({ ...fields, ...settlements }));
    } catch (error) {
      if (!hasOutcomes || !errors.isContentError(error)) throw error;
      worker.schedule.pollNow(); // An outcome may be the cause, so claim again without them.
      return null;
    }
    this.#pendingClaimId = null;
    this.#cursorGoneCount = 0;
    if (claim.spent) this.lapsedClaims.add(claim.claim_id);
    worker.downtime.recordSuccess();
    if (!this.#deniedUntilByProject.size) worker.logAccessRestored("claiming");
    worker.hasAuthenticated = worker.hasClaimed = true;
    worker.schedule.claimSucceeded(claim, { limit, now: worker.clock.now() });
    if (hasOutcomes && claim.events.length) worker.schedule.pollNow(); // `claimable` is only a lower bound.
    if (claim.throttled_until && claim.throttled_until !== this.#loggedThrottle) {
      this.#loggedThrottle = claim.throttled_until;
      worker.log.warn(
        `This agent is throttled until ${claim.throttled_until}, because it has reached its max_claims_per_hour. ` +
          "Events wait in the inbox. An administrator can raise the limit.",
      );
    }
    const isEmpty = !(claim.events.length || claim.claimable || claim.reason || claim.spent);
    if (isEmpty && !options.untilEmpty) this.#longPollUntil = worker.clock.now() + LONG_POLL_WINDOW_SECONDS;
    if (isEmpty && head !== null && !options.projects) {
      // Every event up to the head that was known before the request is now settled or leased.
      await worker.state.move(head);
      this.#position = head;
    }
    return claim;
  }

  /**
   * Return whether the next claim should wait for an event. The server commits the queued outcomes at once, but their
   * results arrive after the wait. So they must acknowledge every held event, and no renewal may become due before the
   * response.
   */
  #shouldWait() {
    const { clock, leases, settler } = this.#worker;
    const now = clock.now();
    const acksAll = leases.size > 0 && settler.queuedAcks === leases.size;
    return now < this.#longPollUntil && acksAll && leases.nextRenewalAt > now + 2 * LONG_POLL_SECONDS;
  }

  /** @param {SdkError} error */
  #handleError(error) {
    const { log, schedule, clock } = this.#worker;
    if (error instanceof errors.CursorGone) {
      log.warn(`${describeCursorGone(error)}. Continuing from the server's current state.`);
      this.#cursorGone = error;
      this.#position = this.#pendingClaimId = null;
      this.#cursorGoneCount += 1;
      if (this.#cursorGoneCount === 1) schedule.pollNow();
      else this.#backOff(error); // The cursor from the last recovery is gone too.
    } else if (errors.isTransientError(error)) {
      if (!this.#worker.downtime.recordFailure(error)) log.warn(`Claim failed: ${error.message}`);
      this.#backOff(error);
    } else if (this.#worker.shouldWaitForAccess(error)) {
      this.#worker.logAccessDenied("claiming", error);
      if (this.#skipDeniedProject(error)) schedule.pollNow();
      else schedule.claimFailed(error, clock.now());
    } else {
      throw error;
    }
  }

  /**
   * Delay the next claim. Throws `error` if the delay would exceed giveUpSeconds and no handler is running.
   * @param {SdkError} error
   */
  #backOff(error) {
    const { schedule, clock, leases, log, options } = this.#worker;
    schedule.claimFailed(error, clock.now());
    if (options.giveUpSeconds === null || leases.size || !schedule.downtimeExceeds(options.giveUpSeconds)) return;
    log.error(`Giving up because the server is unavailable, and no retry fits into ${options.giveUpSeconds} seconds`);
    throw error;
  }

  /**
   * Leave the project that `error` names out of the next claims. Returns false if no other project would remain.
   * @param {SdkError} error
   */
  #skipDeniedProject(error) {
    const { clock, random } = this.#worker;
    const [, project] = /^agent:([^:]+):/.exec(error.requiredScope ?? "") ?? [];
    const allowed = this.#allowedProjects();
    if (!allowed.includes(project) || allowed.length === 1) return false;
    this.#deniedUntilByProject.set(project, clock.now() + SCOPE_RETRY_SECONDS * uniform(random, 0.8, 1.2));
    return true;
  }

  #allowedProjects() {
    const now = this.#worker.clock.now();
    const denied = this.#deniedUntilByProject;
    for (const [project, until] of denied) if (until <= now) denied.delete(project);
    return (this.#worker.options.projects ?? []).filter((project) => !denied.has(project));
  }

  /** Settle the events that an earlier process held when it was killed, under this consumer name or an earlier one. */
  async #settleAbandoned() {
    const { reservation, settler } = this.#worker;
    for (const consumer of [...(reservation.earlierNames ?? []), reservation.name]) {
      const { events } = await this.#client.leases.list({ consumer });
      for (const event of events) await settler.settleAbandoned(this.#client, event);
      await this.#client.leases.releaseAll({ consumer }); // That process will not resume its expired leases.
    }
    if (reservation.earlierNames?.length) await reservation.forgetEarlierNames();
    this.#hasSettledAbandoned = true;
  }

  /**
   * Remember how a run without a lease has ended: with an Ack, a Release, a Reject or null.
   * @param {Delivery} delivery
   * @param {Settlement} ending
   */
  addLostRun(delivery, ending) {
    const error = ending?.reason ? { code: "rejected", message: ending.reason, outcome: "failed" } : ending?.error;
    if (error) this.lateFailures.set(delivery, error);
    else this.lapsedClaims.add(delivery.claimId);
  }

  /**
   * Report the failed runs that had lost their leases, and get the other attempts back.
   * @param {Client} client
   */
  async recoverAttempts(client) {
    const { clock, consumer, leases, log, options } = this.#worker;
    const isOverdue = this.#pendingClaimId !== null && clock.now() >= this.#pendingSince + options.leaseSeconds;
    if (isOverdue) this.lapsedClaims.add(this.#pendingClaimId);
    const resume = (claimId, failed) =>
      client.leases.resume(claimId, {}, { consumer, failed, running: leases.listRunning(claimId) });
    for (const [delivery, failure] of this.lateFailures) {
      await resume(delivery.claimId, { [delivery.event.event_id]: failure }).catch((error) => {
        if (!errors.isContentError(error)) throw error;
        log.warn(`The server rejected the handler's error: ${error.message}`); // The attempt stays used.
      });
      this.lateFailures.delete(delivery);
    }
    for (const claimId of this.lapsedClaims) {
      this.lapsedClaims.delete(claimId); // A run that ends meanwhile adds it again.
      await resume(claimId).catch((error) => {
        this.lapsedClaims.add(claimId);
        throw error;
      });
    }
  }

  /**
   * Recover from a 410: fetch the agent's state, call the recovery option, and continue from the new position.
   * @param {errors.CursorGone} gone
   */
  async #recover(gone) {
    const state = await fetchCurrentState(this.#client, gone).catch((error) => {
      // If the state is unavailable to this agent, continue from the head. A proxy's response is retried instead.
      const unavailable = [errors.NotFound, errors.InsufficientScope, errors.UnexpectedResponse];
      if (error instanceof errors.IntermediaryError || !unavailable.some((type) => error instanceof type)) throw error;
      return null;
    });
    await this.#worker.options.recovery?.(gone, state);
    const position = positionAfterGap(gone, state);
    await this.#worker.state.reset(position);
    this.#position = position;
    this.#cursorGone = null;
  }

  /** Request the head of the inbox periodically while no stream reports it. */
  async #refreshHead() {
    const now = this.#worker.clock.now();
    if (this.#worker.schedule.hasStream || now - this.#headRequestedAt < HEAD_REFRESH_SECONDS) return;
    this.#headRequestedAt = now;
    try {
      const { head, epoch } = await this.#client.inbox.stats();
      this.#worker.head = { cursor: head, epoch };
    } catch (error) {
      if (!(error instanceof errors.InsufficientScope)) throw error; // An agent may be allowed to claim but not to read.
    }
  }
}
