/** Settling an event. The Settler sends an outcome (job/outcomes.js) to the server, in a batch if possible. */

import { jsonSize, omitNulls } from "./encoding.js";
import * as errors from "./errors.js";
import { quote } from "./escape.js";
import { PROXY_LIMIT } from "./http.js";
import {
  Ack,
  buildOutageRelease,
  failAttempt,
  leaseOutcome,
  needsMoreScopes,
  operationOf,
  Reject,
  Release,
  rejectForResult,
  Turn,
} from "./job/outcomes.js";
import { toFields } from "./options.js";
import { parseResults } from "./requests.js";
import { retryDelay, uniform } from "./timing.js";

/**
 * @import { Worker } from "./agent.js"
 * @import { Delivery } from "./job/delivery.js"
 * @import { Claim, ClaimedEvent, Client, Log, Outcome, QueuedOutcome } from "./types.js"
 * @import { ReportedRun, SdkError, SettleRequest, Settlement } from "./types.js"
 */

/** How long an outcome waits for a claim to carry it. This leaves time to send it within 100 ms. */
const MAX_QUEUE_SECONDS = 0.07;
/**
 * A batch and its claim fit into 64 KiB, the lowest body limit that a server can have. An item has more than 70 bytes,
 * so a batch also stays below the limit of 1,000 items.
 */
export const MAX_BATCH_BYTES = 56 * 1024;
const MAX_RETRY_SECONDS = 5;
/** After this many releases, a version conflict uses an attempt, because the version may be wrong. */
const MAX_FREE_CONFLICTS = 8;
/** The pause after a limit has prevented a question. Each new try can call a model. */
const NO_ROOM_SECONDS = 300;

/** Holds a worker's finished events, and sends their outcomes to the server. */
export class Settler {
  /** The time by which flush() must be called, unless a claim has taken the queued outcomes. */
  flushAt = Infinity;
  /** Set at the end of a shutdown. */
  isGivingUp = false;
  #worker;
  #client;
  /**
   * The queue always fits into one request.
   * @type {Map<Delivery, QueuedOutcome>}
   */
  #queue = new Map();
  #queueBytes = 0;

  /** @param {Worker} worker */
  constructor(worker) {
    this.#worker = worker;
    this.#client = worker.client.withOptions({ maxRetries: 0 });
  }

  get queued() {
    return this.#queue.size;
  }

  get queuedAcks() {
    return [...this.#queue.values()].filter(({ outcome }) => outcome instanceof Ack).length;
  }

  /** @param {Delivery} delivery */
  isQueued(delivery) {
    return this.#queue.has(delivery);
  }

  /**
   * Queue `outcome`, and resolve to its key in the run's summary once the server has responded. A turn, a question,
   * a large outcome and an outcome with unsent progress get their own request at once.
   * @param {Delivery} delivery
   * @param {Outcome} outcome
   */
  settle(delivery, outcome) {
    if (!this.#worker.options.sendTraces) delete leaseOutcome(outcome).error?.trace;
    if (needsMoreScopes(outcome) || delivery.unsentProgress !== null) return this.#sendAlone(delivery, outcome);
    const item = settlementItem(delivery, outcome);
    const bytes = jsonSize(item) + 1;
    if (bytes > MAX_BATCH_BYTES) return this.#sendAlone(delivery, outcome);
    if (this.#queueBytes + bytes > MAX_BATCH_BYTES) this.flush();
    if (!this.queued) {
      this.flushAt = this.#worker.clock.now() + MAX_QUEUE_SECONDS;
      this.#worker.notify();
    }
    this.#queueBytes += bytes;
    return new Promise((resolve) => this.#queue.set(delivery, { delivery, outcome, item, resolve }));
  }

  /** Send the queued outcomes in a settle request. Never rejects: errors go to the callers of settle(). */
  flush() {
    return this.#sendBatch(this.#takeQueue());
  }

  /**
   * Call `sendClaim` with the queued outcomes as request fields, and return its response. If it throws, the outcomes
   * are sent again without the claim.
   * @param {(settlements: SettleRequest) => Promise<Claim>} sendClaim
   */
  async sendWith(sendClaim) {
    const batch = this.#takeQueue();
    try {
      const claim = await sendClaim(await this.#prepare(batch));
      this.#applyResults(batch, claim.results ?? []);
      return claim;
    } catch (error) {
      const results = error instanceof errors.CursorGone ? error.member("results") : null;
      if (results) this.#applyResults(batch, parseResults(results));
      else this.#sendBatch(batch, error);
      throw error;
    }
  }

  #takeQueue() {
    const batch = [...this.#queue.values()];
    this.#queue.clear();
    this.#queueBytes = 0;
    this.flushAt = Infinity;
    return batch;
  }

  /**
   * Make the results of a batch durable in the state store, and return the batch as request fields.
   * @param {QueuedOutcome[]} batch
   */
  async #prepare(batch) {
    const fields = {};
    for (const { outcome, item } of batch) {
      const operation = operationOf(outcome);
      fields[operation] ??= [];
      fields[operation].push(item);
    }
    if (fields.ack) await this.#worker.state.sync?.();
    return fields;
  }

  /**
   * Send a batch, with the same retries as #sendAlone(). `claimError` is the error of a claim that carried it.
   * @param {QueuedOutcome[]} batch
   * @param {SdkError} [claimError]
   */
  async #sendBatch(batch, claimError = null) {
    const allMustStop = () => batch.every(({ delivery }) => this.#mustStop(delivery));
    if (batch.length && claimError?.retryAfterSeconds) await this.#backOff(claimError, 0, allMustStop);
    for (let failures = 0; batch.length; failures += 1) {
      try {
        const results = await this.#client.leases.settle(await this.#prepare(batch));
        this.#worker.downtime.recordSuccess();
        return this.#applyResults(batch, results, { isRetry: failures > 0 || claimError !== null });
      } catch (error) {
        if (mayBeCausedByOneItem(error)) return this.#applyResults(batch, []);
        this.#logRetry(batch[0].delivery, error, failures);
        await this.#backOff(error, failures, allMustStop);
        for (const { delivery, resolve } of batch) if (this.#mustStop(delivery)) resolve("unsettled");
        batch = batch.filter(({ delivery }) => !this.#mustStop(delivery));
      }
    }
  }

  /**
   * Resolve each entry of a batch. An outcome that was not accepted is sent alone, which finds out what is wrong.
   * @param {QueuedOutcome[]} batch
   * @param {Claim["results"]} results
   * @param {{isRetry?: boolean}} [options]
   */
  #applyResults(batch, results, { isRetry = false } = {}) {
    const errorsById = new Map(results.map(({ event_id, error }) => [event_id, error]));
    for (const { delivery, outcome, item, resolve } of batch) {
      const error = errorsById.get(item.event_id);
      if (error === null) resolve(summaryKey(outcome));
      else if (isStale(error)) resolve(this.#onStale(delivery, outcome, error, item.claim_generation, isRetry));
      else resolve(this.#sendAlone(delivery, outcome));
    }
  }

  /**
   * Send `outcome` in its own request and return its key in the run's summary. Downtime and lost access are retried
   * until the lease is lost, because giving up would waste the handler's work.
   * @param {Delivery} delivery
   * @param {Outcome} outcome
   */
  async #sendAlone(delivery, outcome) {
    if (outcome instanceof Ack) await this.#worker.state.sync?.();
    for (let failures = 0; ; failures += 1) {
      const { generation } = delivery;
      try {
        return await this.#attempt(delivery, outcome);
      } catch (error) {
        if (isStale(error)) return this.#onStale(delivery, outcome, error, generation, failures > 0);
        if (!isTemporary(error)) return this.#giveUp(delivery, error);
        this.#logRetry(delivery, error, failures);
        await this.#backOff(error, failures, () => this.#mustStop(delivery));
        if (this.#mustStop(delivery)) return "unsettled";
      }
    }
  }

  /**
   * Send an outcome again if the lease can be resumed after the server has refused `generation`.
   * @param {Delivery} delivery
   * @param {Outcome} outcome
   * @param {SdkError} error
   * @param {number} generation
   * @param {boolean} isRetry
   */
  async #onStale(delivery, outcome, error, generation, isRetry) {
    const { leases } = this.#worker;
    if (error.reason !== "released") {
      leases.planResumption(delivery);
      await this.#worker.sleep(Infinity, () => delivery.leaseRemainingMs > 0 || delivery.stopReason === "lease_lost");
      if (delivery.generation > generation) return this.#sendAlone(delivery, outcome);
    }
    return isRetry && wasAppliedEarlier(outcome, error) ? summaryKey(outcome) : this.#giveUp(delivery, error);
  }

  /**
   * Return whether to stop retrying.
   * @param {Delivery} delivery
   */
  #mustStop({ stopReason }) {
    return this.#worker.closed || this.isGivingUp || stopReason === "lease_lost";
  }

  /**
   * @param {SdkError} error
   * @param {number} failures
   * @param {() => boolean} isDone
   */
  #backOff(error, failures, isDone) {
    const maxDelay = Math.min(MAX_RETRY_SECONDS, 2 ** failures);
    return this.#worker.sleep(retryDelay(this.#worker.random, error.retryAfterSeconds || null, 0.1, maxDelay), isDone);
  }

  /**
   * @param {Delivery} delivery
   * @param {Outcome} outcome
   */
  async #attempt(delivery, outcome) {
    const { leases, downtime, state, log } = this.#worker;
    if (delivery.unsentProgress !== null) await leases.renew(delivery);
    const sent = await settleOnce(this.#client, delivery, outcome, log);
    downtime.recordSuccess();
    // After a refused result, a redrive must run the handler again.
    if (sent !== outcome && sent instanceof Reject) await state.forget(delivery.event.event_id);
    return summaryKey(sent);
  }

  /**
   * @param {Delivery} delivery
   * @param {SdkError} error
   */
  #giveUp(delivery, error) {
    if (!(error instanceof errors.RestanteError)) throw error;
    if ([errors.StaleClaim, errors.NotFound, errors.TurnConflict].some((type) => error instanceof type)) {
      delivery.stop("lease_lost");
      return "stale";
    }
    this.#warn("Settling failed", delivery, error);
    return "unsettled";
  }

  /**
   * Settle an event that a killed process held: ack it if its result was recorded, and otherwise fail the attempt.
   * The attempt counts, so that an event that crashes its worker ends in quarantine.
   * @param {Client} client
   * @param {ClaimedEvent} event
   */
  async settleAbandoned(client, event) {
    const { state } = this.#worker;
    const finished = await state.find(event.event_id);
    const outcome = finished
      ? new Ack(finished.result)
      : failAttempt("consumer_lost", "The consumer exited while it held the event.", "unknown");
    try {
      await sendOutcome(client, { event }, outcome).catch(async (error) => {
        if (!isCausedByResult(outcome, error)) throw error;
        await sendOutcome(client, { event }, rejectRefusedResult(event, outcome, error, this.#worker.log));
        await state.forget(event.event_id);
      });
    } catch (error) {
      if (!(error instanceof errors.StaleClaim || error instanceof errors.NotFound)) throw error;
    }
  }

  /**
   * @param {Delivery} delivery
   * @param {SdkError} error
   * @param {number} failures
   */
  #logRetry(delivery, error, failures) {
    if (this.#worker.downtime.recordFailure(error) || failures) return;
    this.#warn("Settling failed and will be retried", delivery, error);
  }

  /**
   * @param {string} summary
   * @param {Delivery} delivery
   * @param {SdkError} error
   */
  #warn(summary, delivery, error) {
    this.#worker.log.warn(`${summary} event_id=${delivery.event.event_id} error=${error.message}`);
  }
}

/**
 * Return whether `error` shows that an earlier request applied `outcome`. A repeated ack succeeds instead.
 * @param {Outcome} outcome
 * @param {SdkError} error
 */
const wasAppliedEarlier = (outcome, error) =>
  error instanceof errors.StaleClaim &&
  error.reason === { release: "released", reject: "quarantined" }[operationOf(outcome)];

/**
 * Return an Ack, Release or Reject as an item of a batch or a turn.
 * @param {{event: ClaimedEvent, run?: ReportedRun}} delivery
 * @param {Settlement} settlement
 */
const settlementItem = ({ event: { event_id, claim_generation }, run }, settlement) =>
  toFields({ event_id, claim_generation, ...settlement, run });

/**
 * Send `outcome`, and return the outcome that the server accepted. An invalid result or an oversized question rejects
 * the event, and any other invalid content fails the attempt.
 * @param {Client} client
 * @param {Delivery} delivery
 * @param {Outcome} outcome
 * @param {Log} log
 */
export async function settleOnce(client, delivery, outcome, log) {
  try {
    await sendOutcome(client, delivery, outcome);
    return outcome;
  } catch (error) {
    if (!isCausedByOutcome(outcome, error)) throw error;
    if (isCausedByResult(outcome, error)) {
      const reject = rejectRefusedResult(delivery.event, outcome, error, log);
      await sendOutcome(client, delivery, reject);
      return reject;
    }
    // If a turn failed because the claim scope was withdrawn, this request fails too, and the turn can be retried.
    const replacement = releaseForConflict(delivery, error) ?? replaceInvalidOutcome(outcome, error);
    await sendOutcome(client, delivery, replacement);
    log.warn(`The server rejected the handler's outcome event_id=${delivery.event.event_id} error=${error.message}`);
    return replacement;
  }
}

/**
 * Return the Reject for a result to which the server responded with `error`.
 * @param {ClaimedEvent} event
 * @param {Outcome} outcome
 * @param {SdkError} error
 * @param {Log} log
 */
function rejectRefusedResult(event, outcome, error, log) {
  const code = error instanceof errors.PayloadTooLarge ? "result_too_large" : "result_invalid";
  // Without a pointer, limit_bytes is the limit for the request body, which would mislead the reader.
  const isBodyLimit = error.member("limit_bytes") && !error.member("pointer");
  const cause = isBodyLimit
    ? `The result has ${jsonSize(resultOf(outcome))} bytes, which exceeds the server's payload limit ` +
      "(256 KiB by default). Send a smaller result, or store it elsewhere and send its URL."
    : error.message;
  return rejectForResult(event, code, cause, log);
}

/**
 * Make the request for one outcome.
 * @param {Client} client
 * @param {{event: ClaimedEvent, run?: ReportedRun}} delivery
 * @param {Outcome} outcome
 */
function sendOutcome(client, { event, run }, outcome) {
  const { event_id, claim_generation, project } = event;
  const settlement = leaseOutcome(outcome);
  const operation = operationOf(settlement);
  if (!(outcome instanceof Turn)) return client[operation](event_id, claim_generation, { ...settlement, run });
  const parts = { [operation]: [settlementItem({ event, run }, settlement)] };
  if (outcome.memory.length) parts.memory = outcome.memory;
  if (outcome.publish.length) parts.publish = outcome.publish;
  // The key identifies the claim, so a retried turn is applied once.
  return client.leases.turn(parts, { projects: [project], idempotencyKey: `turn-${event_id}-${claim_generation}` });
}

/** @param {Outcome} outcome */
function summaryKey(outcome) {
  const settlement = leaseOutcome(outcome);
  if (settlement.error) return "failed";
  if (settlement instanceof Release) return "released";
  return settlement instanceof Ack ? "acked" : "rejected";
}

/** @param {Outcome} outcome */
const resultOf = (outcome) => leaseOutcome(outcome).result ?? null;

/** @param {SdkError} error */
const isStale = (error) => error instanceof errors.StaleClaim || error instanceof errors.TurnConflict;

/** @param {SdkError} error */
export const isTemporary = (error) =>
  errors.isTransientError(error) || errors.isAccessError(error) || error instanceof errors.IdempotencyInFlight;

/**
 * Return whether one item may have failed a whole batch, or a proxy may limit the batch's size.
 * @param {any} error
 */
export const mayBeCausedByOneItem = (error) => !isTemporary(error) || [413, 500].includes(error.status);

/**
 * Return whether the content of `outcome` caused `error`, as opposed to server downtime or the end of the lease.
 * @param {Outcome} outcome
 * @param {SdkError} error
 */
function isCausedByOutcome(outcome, error) {
  if (outcome instanceof Ack) return isCausedByResult(outcome, error);
  if (!needsMoreScopes(outcome)) return errors.isContentError(error) && Object.keys(omitNulls(outcome)).length > 0;
  if (error instanceof errors.TurnConflict) return !error.isStale;
  if (leaseOutcome(outcome).ask && (isStale(error) || error instanceof errors.NotFound)) return false;
  if (error instanceof errors.InsufficientScope || error instanceof errors.InvalidScope) return true;
  return error instanceof errors.ApiError && !isTemporary(error);
}

/**
 * Return whether the handler's result caused `error`, as opposed to another part of the request.
 * @param {Outcome} outcome
 * @param {SdkError} error
 */
function isCausedByResult(outcome, error) {
  if (error.slug === PROXY_LIMIT) return true;
  const result = resultOf(outcome);
  if (result === null || !errors.isContentError(error)) return false;
  const isUnder = (path) => (fieldError) => String(fieldError.pointer).startsWith(path);
  if (outcome instanceof Ack) return error.errors?.some(isUnder("/result")) ?? true;
  if ((error.errors ?? [error.problem.fields]).some(isUnder("/ack/0/result"))) return true;
  return jsonSize(result) > (error.member("limit_bytes") ?? Infinity); // The server does not parse an oversized body.
}

/**
 * Return a Release if the turn only lost a race for a key, or else null. Its random delay spreads the rivals.
 * @param {Delivery} delivery
 * @param {SdkError} error
 */
function releaseForConflict({ earlierReleases }, { failures = [] }) {
  const isRace = failures.length && failures.every(({ problem }) => problem?.type === "/problems/version-conflict");
  if (!isRace || earlierReleases >= MAX_FREE_CONFLICTS) return null;
  return new Release({ delaySeconds: uniform(Math.random, 1, 2) * 2 ** earlierReleases });
}

/**
 * Return what replaces any other refused outcome. It fails the attempt, unless a limit has prevented a question.
 * @param {Outcome} outcome
 * @param {SdkError} error
 */
function replaceInvalidOutcome(outcome, error) {
  const { ask } = leaseOutcome(outcome);
  if (ask && error instanceof errors.InboxFull) {
    return buildOutageRelease(`There is no room for a question: ${error.message}`, NO_ROOM_SECONDS);
  }
  if (ask && error instanceof errors.PayloadTooLarge) {
    return new Reject(
      `question_too_large: The question ${quote(ask.name)} has ${jsonSize(ask.payload)} bytes. It must fit into the ` +
        "payload limit, and into 8 MiB together with the event's steps, questions and answers. Send a URL instead.",
    );
  }
  // An OAuth error does not name the missing scope.
  const message = `The server did not accept the ${ask ? "question" : operationOf(outcome)}: ${error.message}`;
  const code = (error.slug ?? error.error).replaceAll("-", "_");
  return failAttempt(code, message, outcome instanceof Turn ? "none" : "failed");
}
