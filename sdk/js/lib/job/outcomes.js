/**
 * The outcome of a handler's run is an Ack, Release, Reject or Turn. outcomeOfResult() and outcomeOfError() derive it
 * from what the handler returned or threw.
 */

import { restoreNames } from "../class_names.js";
import { jsonSize, MAX_DEPTH, omitNulls, toJsonValue } from "../encoding.js";
import * as errors from "../errors.js";
import { escapeControls, quote } from "../escape.js";
import { checkNames } from "../options.js";
import { platform } from "../platform.js";
import { toPublication } from "../publication.js";
import { fillIn } from "../requests.js";
import { addErrorClasses, isCopy, listCauses } from "./error_copies.js";
import { shortenError, TRUNCATED } from "./error_text.js";

/**
 * @import { AgentOptions, ClaimedEvent, Log, Outcome, Settlement } from "../types.js"
 * @import { Delivery } from "./delivery.js"
 */

const MAX_RELEASE_SECONDS = 300;
const MAX_REASON_LENGTH = 2_000;
const MAX_OUTAGE_LENGTH = 500;
const MIN_OUTAGE_SECONDS = 1;
export const MAX_OUTAGE_SECONDS = 3600;
const MAX_CODE_LENGTH = 100;
const MAX_MESSAGE_LENGTH = 2_000;
const MAX_REFERENCE_LENGTH = 255;
const MAX_TRACE_BYTES = 16 * 1024;
const MAX_TRACE_ERRORS = 10;
const UNPRINTABLE = "The value cannot be converted to a string.";

/** Remember an outcome that the running handler creates, because any `catch` can swallow it. */
function trackOutcome(outcome) {
  const delivery = platform.handlerContext.getStore();
  if (delivery) delivery.createdOutcome = outcome;
}

/** Completes the event, with an optional JSON result. */
export class Ack {
  constructor(result = null) {
    this.result = result;
  }
}

/** Returns the event to the inbox (nack). The attempt does not count. */
export class Release {
  constructor(options = {}) {
    this.delaySeconds = checkOptions("Release", options, ["delaySeconds"]).delaySeconds ?? null;
    trackOutcome(this);
  }
}

/** Moves the event to quarantine (the dead-letter queue) without further attempts. */
export class Reject {
  constructor(reason) {
    this.reason = reason;
    trackOutcome(this);
  }
}

/** Settles the event, publishes events and writes memory in one transaction. */
export class Turn {
  constructor(parts = {}) {
    checkOptions("Turn", parts, ["ack", "release", "reject", "publish", "memory"]);
    const { ack = null, release = null, reject = null, publish = [], memory = [] } = parts;
    this.ack = ack;
    this.release = release;
    this.reject = reject;
    this.publish = publish;
    this.memory = memory;
  }
}

/** Thrown by a handler to fail the attempt with a specific error code. */
export class AttemptFailed extends errors.RestanteError {
  constructor(code, message = "", options = {}) {
    if (message?.constructor === Object)
      throw new errors.ConfigurationError("The message is an object. Call new AttemptFailed(code, message, options).");
    checkOptions("AttemptFailed", options, ["outcome", "delaySeconds", "reference"]);
    const { outcome, delaySeconds = null, reference } = options;
    super(message ? `${code}: ${message}` : code);
    this.failure = buildFailure(code, message, outcome, reference);
    this.delaySeconds = delaySeconds;
    trackOutcome(this);
  }

  /** Return the `error` field of a release. */
  toJSON() {
    return this.failure;
  }
}

/** Thrown by a handler when a service that it needs is down. outage.js decides what the worker does. */
export class Outage extends errors.RestanteError {
  constructor(reason, seconds = null) {
    super(safeString(reason ?? ""));
    this.reason = this.message;
    this.seconds = seconds;
    trackOutcome(this);
  }
}

restoreNames({ Ack, AttemptFailed, Outage, Reject, Release, Turn });
addErrorClasses({ ...errors, AttemptFailed, Outage, Reject, Release });

const OUTCOME_CLASSES = { ack: Ack, release: Release, reject: Reject, turn: Turn };

/** Return the API operation for an outcome, or undefined for any other value. */
export const operationOf = (value) =>
  Object.keys(OUTCOME_CLASSES).find((name) => value instanceof OUTCOME_CLASSES[name]);

/** Return a value that a handler returned or threw, with `Reject` read as `new Reject()`. */
const instantiateOutcome = (value) =>
  [Ack, Release, Reject, Turn, AttemptFailed, Outage].includes(value) ? new value() : value;

/**
 * Return whether an outcome does more than settle its event.
 * @param {Outcome} outcome
 * @returns {outcome is Turn | (Settlement & {ask: object})}
 */
export const needsMoreScopes = (outcome) => outcome instanceof Turn || Boolean(leaseOutcome(outcome).ask);
export const isFailure = (value) => value instanceof AttemptFailed || value instanceof Outage;
const isResultOrAck = (value) => value instanceof Ack || !(operationOf(value) || isFailure(value));

/**
 * Return the Ack, Release or Reject that ends the lease. A Turn must have been through normalizeTurn().
 * @param {Outcome} outcome
 * @returns {Settlement}
 */
export const leaseOutcome = (outcome) =>
  outcome instanceof Turn ? (outcome.ack ?? outcome.release ?? outcome.reject) : outcome;

/** The type of each option. The server validates the values. */
const OPTION_TYPES = {
  delaySeconds: ["a number", Number.isFinite],
  outcome: ["a string", (value) => typeof value === "string"],
  reference: ["a string or a number", (value) => ["string", "number", "bigint"].includes(typeof value)],
  ack: ["a result or an Ack", (value) => isResultOrAck(instantiateOutcome(value))],
  release: ["a Release, an AttemptFailed or an Outage", (value) => value instanceof Release || isFailure(value)],
  reject: ["a Reject", (value) => value instanceof Reject],
  publish: ["an array", Array.isArray],
  memory: ["an object or an array", (value) => typeof value === "object"],
};

/** Return `options`. Throws for an unknown or mistyped option, which would otherwise be ignored. */
function checkOptions(className, options, names) {
  for (const [name, value] of Object.entries(omitNulls(checkNames(className, names, options)))) {
    const [type, isValid] = OPTION_TYPES[name];
    if (!isValid(value)) throw new errors.ConfigurationError(`The ${name} option of ${className} must be ${type}.`);
  }
  return options;
}

/**
 * Return the outcome for a handler's return value, or null if the lease has ended and there is nothing to send.
 * @param {Delivery} delivery
 * @param {any} returned
 * @param {Log} log
 * @returns {Outcome | null}
 */
export function outcomeOfResult(delivery, returned, log) {
  const result = instantiateOutcome(returned);
  if (isFailure(result)) return outcomeOfError(delivery, result, log);
  if ((result === undefined || result === null) && delivery.handlerSawStop) return outcomeOfStop(delivery);
  if (result instanceof Turn) return normalizeTurn(delivery, result, log);
  if (result instanceof Reject) {
    return new Reject(shorten(result.reason, MAX_REASON_LENGTH) || "The handler rejected the event.");
  }
  if (result instanceof Release) {
    const backoff = delivery.stopReason === null ? Math.min(2 ** delivery.earlierReleases, MAX_RELEASE_SECONDS) : null;
    return new Release({ delaySeconds: result.delaySeconds ?? backoff });
  }
  if (delivery.createdOutcome) {
    // The result still applies, because a handler may catch an Outage to try another service.
    const fields = `event_id=${delivery.event.event_id} outcome=${delivery.createdOutcome.constructor.name}`;
    log.warn(`An outcome was caught or never returned, so the event completes ${fields}`);
  }
  try {
    return new Ack(toJsonValue(result instanceof Ack ? result.result : result, "result"));
  } catch (error) {
    return rejectForResult(delivery.event, "result_invalid", safeString(error?.message ?? error), log);
  }
}

/**
 * Return the outcome for a value that a handler threw, or null if there is nothing to send. Never throws.
 * @param {Delivery} delivery
 * @param {any} thrown
 * @param {Log} log
 * @param {AgentOptions["outageErrors"]} [outageErrors]
 * @returns {Outcome | null}
 */
export function outcomeOfError(delivery, thrown, log, outageErrors = []) {
  const error = instantiateOutcome(thrown);
  let outcome = failAttempt("error", UNPRINTABLE);
  let cause;
  try {
    if (operationOf(error)) return outcomeOfThrownOutcome(delivery, error, log);
    outcome = classifyThrown(delivery, error, outageErrors);
    cause = error instanceof AttemptFailed ? error.message : error?.stack;
    if (outcome?.error) outcome.error = withTrace(outcome.error, formatTrace(error));
  } catch {
    // Inspecting the value threw, as it does for a revoked Proxy. The attempt still fails.
  }
  if (outcome?.error) {
    log.warn(`Handler failed event_id=${delivery.event.event_id} error=${safeString(cause ?? outcome.error.message)}`);
  }
  return outcome;
}

/**
 * @param {Delivery} delivery
 * @param {Outcome} outcome
 * @param {Log} log
 */
function outcomeOfThrownOutcome(delivery, outcome, log) {
  try {
    if (outcome instanceof Ack || outcome instanceof Turn) {
      throw new TypeError("Return an Ack or a Turn instead of throwing it, because that rolls back your transactions.");
    }
    return outcomeOfResult(delivery, outcome, log);
  } catch (error) {
    return outcomeOfError(delivery, error, log);
  }
}

/**
 * @param {Delivery} delivery
 * @param {any} error
 * @param {AgentOptions["outageErrors"]} outageErrors
 */
function classifyThrown(delivery, error, outageErrors) {
  // An aborted fetch() throws either the signal's reason or an AbortError.
  const isAbort = error instanceof errors.Stopped || error?.name === "AbortError";
  if (isAbort && delivery.stopReason !== null) return outcomeOfStop(delivery);
  const failedQuestion = findFailedQuestion(error);
  if (failedQuestion) return rejectForQuestion(failedQuestion);
  const loop = listCauses(error).find((item) => item instanceof errors.AskFailed && item.isLoop);
  // A retry would ask again, which multiplies the work at every level of the chain.
  if (loop) return new Reject(shorten(loop.reason, MAX_REASON_LENGTH));
  const release = releaseForOutage(error, outageErrors);
  if (release) return release;
  if (error instanceof AttemptFailed) return buildRelease({ delaySeconds: error.delaySeconds, error: error.failure });
  return failAttempt(error?.name ?? "error", error?.message ?? safeString(error));
}

/** Return the AskFailed of delivery.ask() that `error` is or wraps, if any. */
export const findFailedQuestion = (error) =>
  listCauses(error).find((item) => item instanceof errors.AskFailed && item.questionName !== null);

/**
 * Return the Reject for an error of delivery.ask(). A retry would only get the same error.
 * @param {errors.AskFailed} error
 */
const rejectForQuestion = ({ isLoop, questionName, status }) =>
  new Reject(
    `${isLoop ? "loop" : "ask_failed"}: The question ${quote(questionName)} has no answer, because ` +
      `${isLoop ? "the loop limit stopped it" : `it is ${status}`}. A redrive asks again, unless a later step is saved. ` +
      "In that case, use Amend and redrive to start the job afresh.",
  );

/**
 * Return a Release if `error` is an outage or an AggregateError that contains one, or else null. Its `delaySeconds` is
 * the wait that the handler asked for.
 */
function releaseForOutage(error, outageErrors) {
  const found = new Set([error]);
  const releases = [];
  for (const item of found) {
    if (item instanceof AttemptFailed || item instanceof errors.Stopped) continue;
    if (item instanceof AggregateError) for (const member of item.errors) found.add(member);
    if (isCopy(item)) continue; // It says nothing about the present.
    if (item instanceof Outage) releases.push(buildOutageRelease(item.reason, item.seconds));
    else if (outageErrors.some((type) => item instanceof type)) releases.push(buildOutageRelease(item, null));
  }
  return releases.sort((a, b) => b.delaySeconds - a.delaySeconds)[0] ?? null;
}

/** Correct invalid values, because an error here would use up the attempts of every event. */
export function buildOutageRelease(text, seconds) {
  const wait = seconds > 0 ? Math.min(Math.max(Number(seconds), MIN_OUTAGE_SECONDS), MAX_OUTAGE_SECONDS) : null;
  const line = escapeControls(safeString(text).replace(/\s+/g, " ").trim());
  const reason = truncateEnd(line, MAX_OUTAGE_LENGTH) || "No reason was given.";
  return buildRelease({ delaySeconds: wait, outage: { reason } });
}

/**
 * Return the outcome for a handler that stopped on request: a Release, or null if the lease is lost.
 * @param {Delivery} delivery
 */
export function outcomeOfStop(delivery) {
  if (delivery.hasBlocked && ["lease_lost", "lease_expired"].includes(delivery.stopReason)) {
    return failAttempt(
      "handler_blocked",
      "A handler blocked the event loop for a whole lease. Use asynchronous calls.",
      "unknown",
    );
  }
  // With a delay, many sleeps in a row are not a release loop.
  if (["lease_expired", "access_denied"].includes(delivery.stopReason)) return new Release({ delaySeconds: 1e-6 });
  return ["cancel_requested", "shutdown"].includes(delivery.stopReason) ? new Release() : null;
}

/**
 * Return a Turn with exactly one settlement and an array of memory writes, or the outcome for an invalid turn.
 * @param {Delivery} delivery
 * @param {Turn} turn
 * @param {Log} log
 */
function normalizeTurn(delivery, turn, log) {
  const [name, ...others] = Object.keys(omitNulls({ ack: turn.ack, release: turn.release, reject: turn.reject }));
  if (others.length) return failAttempt("handler_result", "A Turn takes only one of ack, release and reject.");
  const settlement = outcomeOfResult(delivery, turn[name] ?? new Ack(), log);
  if (settlement instanceof Reject && name !== "reject") return settlement; // An invalid result cancels the whole turn.
  const { project, event_id: eventId } = delivery.event;
  const publish = fillIn(fillIn((turn.publish ?? []).map(toPublication), "project", project), "causation_id", eventId);
  const memory = Array.isArray(turn.memory)
    ? fillIn(turn.memory, "project", project)
    : Object.entries(turn.memory ?? {}).map(([key, value]) => ({ project, key, value: value ?? null }));
  if (![...memory, ...publish].every((part) => typeof part?.project === "string")) {
    throw new TypeError(
      "In a Turn, each publication and memory write must be an object, and project must be a string.",
    );
  }
  try {
    toJsonValue(turn.memory, "memory", MAX_DEPTH + 2);
    toJsonValue(publish, "publish", MAX_DEPTH + 2);
  } catch (error) {
    return failAttempt("handler_result", `The turn cannot be serialized as JSON: ${error.message}`);
  }
  return new Turn({ [operationOf(settlement)]: settlement, publish, memory });
}

/**
 * Log why a result cannot be stored, and return a Reject whose reason starts with `code`.
 * @param {ClaimedEvent} event
 * @param {string} code
 * @param {string} cause
 * @param {Log} log
 */
export function rejectForResult(event, code, cause, log) {
  const reason = shorten(`${code}: ${cause}`, MAX_REASON_LENGTH);
  log.warn(`The result cannot be stored event_id=${event.event_id} reason=${reason}`);
  return new Reject(reason);
}

/**
 * Return the Release that the worker sends for a failure, an outage or a question.
 * @returns {Settlement}
 */
export const buildRelease = (fields) => Object.assign(new Release(), fields);

export const failAttempt = (code, message, outcome) => buildRelease({ error: buildFailure(code, message, outcome) });

/** Build the `error` of a release within the server's length limits. A stack trace keeps its exception. */
function buildFailure(code, message, outcome, reference) {
  return {
    code: truncateEnd(code, MAX_CODE_LENGTH) || "error",
    message: shorten(message, MAX_MESSAGE_LENGTH),
    outcome: safeString(outcome ?? "failed"),
    ...(reference && { reference: truncateEnd(reference, MAX_REFERENCE_LENGTH) }),
  };
}

/** Return the stack of a thrown value, followed by those of its causes. A value without a stack gives "". */
function formatTrace(error) {
  const stacks = listCauses(error)
    .map((item) => item?.stack)
    .filter((stack) => typeof stack === "string");
  return stacks.slice(0, MAX_TRACE_ERRORS).join("\nCaused by: ");
}

/** Return `failure` with a stack trace, which is shortened until its JSON text fits into the server's limit. */
function withTrace(failure, text) {
  if (!text) return failure;
  for (let limit = MAX_TRACE_BYTES; ; limit = Math.floor(limit * 0.75)) {
    const trace = shorten(text, limit);
    if (jsonSize(trace) <= MAX_TRACE_BYTES) return { ...failure, trace };
  }
}

function truncateEnd(value, limit) {
  const text = safeString(value ?? "");
  return wellFormed(text.length > limit ? text.slice(0, limit - TRUNCATED.length) + TRUNCATED : text);
}

const shorten = (value, limit) => wellFormed(shortenError(safeString(value ?? ""), limit));

/** Replace lone surrogates. The server rejects them, and truncation can create them. */
const wellFormed = (text) => text.replaceAll(/\p{Surrogate}/gu, "\uFFFD");

function safeString(value) {
  try {
    return String(value);
  } catch {
    return UNPRINTABLE;
  }
}
