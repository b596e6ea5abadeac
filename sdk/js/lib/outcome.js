/** From what a handler did to the verb that says so to the server. */
import { isRefused, OAuthError, PayloadTooLarge, RestanteError } from "./errors.js";
import { Stopped } from "./delivery.js";
import { jsonBytes, MAX_DEPTH, toJsonValue } from "./json_value.js";
import { PROXY_LIMIT } from "./problem.js";
import { scopeOf } from "./turn_scope.js";

const REASON_LIMIT = 2_000;
const TRUNCATED = "[truncated]";
const CODE_LIMIT = 100;
const MESSAGE_LIMIT = 1_000;
const UNREADABLE = "a value that cannot be read as a text";

/** Completes the event. `result` is any JSON value up to the payload limit; null means none. */
export class Ack {
  constructor(result = null) {
    this.result = result;
  }
}

/** Given back; without `error` {code, message, outcome} the attempt is not counted. */
export class Release {
  constructor(options = {}) {
    const { delay_seconds = null, error = null } = checked("Release", options, ["delay_seconds", "error"]);
    Object.assign(this, { delay_seconds, error });
  }
}

/** The event can never succeed: into quarantine now. */
export class Reject {
  constructor(reason) {
    this.reason = reason;
  }
}

/**
 * An answer, its follow-ups and what was learnt, all or nothing. `ack`: the result; or give a `release` or a
 * `reject` instead. `publish`: publications. `memory`: values by key in the event's project (null deletes), or
 * a list of {project, key, value, if_version?}.
 */
export class Turn {
  constructor(parts = {}) {
    checked("Turn", parts, ["ack", "release", "reject", "publish", "memory"]);
    const { ack = null, release = null, reject = null, publish = [], memory = [] } = parts;
    Object.assign(this, { ack, release, reject, publish, memory });
  }

  /** How a turn of `verbOfResult` ends the lease. */
  get end() {
    return this.release ?? this.reject ?? this.ack ?? new Ack();
  }
}

/** Thrown by a handler to name the failure; any other error is named after its class. */
export class AttemptFailed extends RestanteError {
  constructor(code, message = "", options = {}) {
    const { outcome, delay_seconds = null } = checked("AttemptFailed", options, ["outcome", "delay_seconds"]);
    super(message ? `${code}: ${message}` : code);
    this.failure = failed(code, message, outcome);
    this.delay_seconds = delay_seconds;
  }
}

const isObject = (value) => value !== null && typeof value === "object" && !Array.isArray(value);

/** Of what kind each option is. Which values are allowed is the server's to say. */
const KINDS = {
  delay_seconds: ["a number", Number.isFinite],
  error: ["an object", isObject],
  outcome: ["a text", (value) => typeof value === "string"],
  ack: ["a result or an Ack", (value) => value instanceof Ack || !nameOf(value)],
  release: ["a Release", (value) => value instanceof Release],
  reject: ["a Reject", (value) => value instanceof Reject],
  publish: ["a list", Array.isArray],
  memory: ["an object or a list", (value) => typeof value === "object"],
};

/** `options`, or a TypeError for what would never reach the server, and so be passed over in silence. */
function checked(verb, options, names) {
  const takes = `${verb} takes { ${names.join(", ")} }`;
  if (!isObject(options)) throw new TypeError(takes);
  for (const [name, value] of Object.entries(options)) {
    if (!names.includes(name)) throw new TypeError(`${takes}, not ${name}`);
    const [kind, fits] = KINDS[name];
    if (value !== null && value !== undefined && !fits(value)) throw new TypeError(`${name} of ${verb} must be ${kind}`);
  }
  return options;
}

/** What to settle after a handler returned; null: nothing, the lease is not ours any more. */
export function verbOfResult(delivery, result, log) {
  const nothing = result === undefined || result === null;
  if (nothing && delivery.stopSeen) return verbOfStop(delivery);
  if (result instanceof Turn) return turnOf(delivery, result, log);
  if (result instanceof Reject) {
    return new Reject(keepStart(result.reason, REASON_LIMIT) || "rejected by its handler");
  }
  if (result instanceof Release) {
    const { delay_seconds, error } = result;
    return new Release({ delay_seconds, error: error && failed(error.code, error.message, error.outcome) });
  }
  try {
    return new Ack(toJsonValue(result instanceof Ack ? result.result : result, "result"));
  } catch (error) {
    return rejectResult(delivery.event.event_id, "result_invalid", textOf(error?.message ?? error), log);
  }
}

/** What to settle after a handler threw. Anything can be thrown, also what throws when it is looked at. */
export function verbOfError(delivery, error, log) {
  let verb = new Release({ error: failed("error", UNREADABLE) });
  let stack;
  try {
    verb = verbOfThrown(delivery, error);
    stack = error?.stack;
  } catch {
    // the attempt has failed all the same
  }
  if (verb?.error) log.warn(`handler event_id=${delivery.event.event_id} threw ${textOf(stack ?? verb.error.message)}`);
  return verb;
}

function verbOfThrown(delivery, error) {
  // what fetch and its like throw of an aborted signal is its reason, or an AbortError
  const gaveUp = error instanceof Stopped || error?.name === "AbortError";
  if (gaveUp && delivery.stopReason !== null) return verbOfStop(delivery);
  if (error instanceof AttemptFailed) {
    return new Release({ delay_seconds: error.delay_seconds, error: error.failure });
  }
  if (nameOf(error)) {
    return new Release({ error: failed("handler_result", `a verb (${nameOf(error)}) is to be returned, not thrown`) });
  }
  return new Release({ error: failed(error?.name ?? "error", error?.message ?? textOf(error)) });
}

/** A handler that stopped when told: give back what is still ours. */
export function verbOfStop(delivery) {
  return ["cancel_requested", "shutdown"].includes(delivery.stopReason) ? new Release() : null;
}

/** A verb that was refused for what it says: nothing of it was done, and the attempt failed. */
export function refused(verb, error) {
  const needs = error instanceof OAuthError ? ` It needs ${scopeOf(verb, [])}.` : ""; // its text names no scope
  const message = `the ${nameOf(verb)} was refused: ${reasonOf(error)}${needs}`;
  const code = (error.slug ?? error.error).replaceAll("-", "_");
  return new Release({ error: failed(code, message, verb instanceof Turn ? "none" : "failed") });
}

/** A refusal with the members that it names. */
export const reasonOf = (error) =>
  [error.message, ...(error.errors ?? []).map(({ pointer, detail }) => `${pointer} ${detail}`)].join("; ");

const VERBS = { ack: Ack, release: Release, reject: Reject, turn: Turn };

/** The API's name of a verb; undefined: it is none. */
export const nameOf = (verb) => Object.keys(VERBS).find((name) => verb instanceof VERBS[name]);

/** A failure within the lengths that every server takes; the end of a message says most. */
export function failed(code, message, outcome) {
  return {
    code: keepStart(code, CODE_LIMIT) || "error",
    message: keepEnd(message, MESSAGE_LIMIT),
    outcome: textOf(outcome ?? "failed"),
  };
}

/** A part of a text without lone surrogates, which no server takes and which cutting makes, too. */
const cut = (text, from, to) => textOf(text ?? "").slice(from, to).replaceAll(/\p{Surrogate}/gu, "\uFFFD");

function keepStart(value, limit) {
  const text = cut(value);
  return text.length > limit ? cut(text, 0, limit - TRUNCATED.length) + TRUNCATED : text;
}

function keepEnd(value, limit) {
  const text = cut(value);
  return text.length > limit ? TRUNCATED + cut(text, TRUNCATED.length - limit) : text;
}

/** Any value as a text; not every one lets itself be made one. */
function textOf(value) {
  try {
    return String(value);
  } catch {
    return UNREADABLE;
  }
}

/** The turn with one end of the lease, and its memory as writes. */
function turnOf(delivery, turn, log) {
  const ends = ["ack", "release", "reject"].filter((name) => turn[name] !== null && turn[name] !== undefined);
  if (ends.length > 1) {
    return new Release({ error: failed("handler_result", "a turn has one of ack, release and reject") });
  }
  const end = verbOfResult(delivery, turn[ends[0]] ?? new Ack(), log);
  if (end instanceof Reject && ends[0] !== "reject") return end; // An invalid result: do none of the turn.
  const { project } = delivery.event;
  const memory = Array.isArray(turn.memory)
    ? turn.memory
    : Object.entries(turn.memory ?? {}).map(([key, value]) => ({ project, key, value: value ?? null }));
  if (![...memory, ...(turn.publish ?? [])].every((part) => typeof part?.project === "string")) {
    throw new TypeError("each publication and each write of a Turn must name its project");
  }
  try {
    toJsonValue(turn.memory, "memory", MAX_DEPTH + 2);
    toJsonValue(turn.publish, "publish", MAX_DEPTH + 2);
  } catch (error) {
    return new Release({ error: failed("handler_result", `the turn cannot be serialised as JSON: ${error.message}`) });
  }
  return new Turn({
    ack: end instanceof Ack ? end : null,
    release: end instanceof Release ? end : null,
    reject: end instanceof Reject ? end : null,
    publish: turn.publish ?? [],
    memory,
  });
}

/** Log why a result cannot be stored, and return a Reject whose reason starts with `code`. */
function rejectResult(eventId, code, cause, log) {
  const reason = keepStart(`${code}: ${cause}`, REASON_LIMIT);
  log.warn(`result-rejected event_id=${eventId} reason=${reason}`);
  return new Reject(reason);
}

/** Return the Reject for a result that the server refused with `error`. */
export function rejectRefusedResult(eventId, verb, error, log) {
  // A body that the server refuses unparsed has a limit that is not the result's.
  const unparsed = error.member("limit_bytes") && !error.member("pointer");
  const cause = unparsed
    ? `The result has ${jsonBytes(resultOf(verb))} bytes, which exceeds the server's payload limit (256 KiB by default). ` +
      "Send a smaller result, or store it elsewhere and send its URL."
    : reasonOf(error);
  return rejectResult(eventId, error instanceof PayloadTooLarge ? "result_too_large" : "result_invalid", cause, log);
}

const resultOf = (verb) => (verb instanceof Turn ? verb.ack : verb)?.result ?? null;

/** Return whether the server refused `verb` because of its result, not another part of a turn. */
export function isResultRefused(verb, error) {
  if (error.slug === PROXY_LIMIT) return true;
  const result = resultOf(verb);
  if (result === null || !isRefused(error)) return false;
  if (verb instanceof Ack) return error.errors?.some(({ pointer }) => String(pointer).startsWith("/result")) ?? true;
  const details = error.errors ?? [error.problem.members];
  if (details.some(({ pointer }) => String(pointer).startsWith("/ack/0/result"))) return true;
  return jsonBytes(result) > (error.member("limit_bytes") ?? Infinity); // A body that is too large is refused unparsed.
}
