/** The error classes. types/errors.d.ts documents each of them, and http.js maps responses to them. */
import { copyWithoutData, hideLocals } from "./error_reports.js";
import { quote } from "./escape.js";

/**
 * @import { Problem } from "../types/errors.js"
 * @import { JsonObject } from "./types.js"
 */

export class RestanteError extends Error {
  retryable = false;

  constructor(message, options) {
    super(message, options);
    this.name = new.target.name;
    hideLocals(this);
  }
}

export class ConfigurationError extends RestanteError {}
export class UnexpectedResponse extends RestanteError {}

export class IntermediaryError extends UnexpectedResponse {
  constructor(message, { status }) {
    super(message);
    this.retryable = status >= 400; // A portal's page or a redirect lasts longer than the retries of one request.
    this.status = status;
  }
}

export class Unreachable extends RestanteError {
  retryable = true;

  /**
   * @param {string} message
   * @param {{mayHaveHappened?: boolean, cause?: unknown}} [options]
   */
  constructor(message, { mayHaveHappened = true, cause } = {}) {
    super(message, { cause: copyWithoutData(cause) });
    this.mayHaveHappened = mayHaveHappened;
  }
}

export class TimedOut extends Unreachable {}

export class AskTimedOut extends RestanteError {
  constructor(message, { eventId, assignmentId }) {
    super(message);
    this.eventId = eventId;
    this.assignmentId = assignmentId;
  }
}

export class AskFailed extends RestanteError {
  constructor(status, reason, { eventId, assignmentId, questionName = null }) {
    // The reason is quoted, because another agent may have written it.
    const detail = reason && ` Reason: ${quote(reason)}`;
    super(`${assignmentId ?? eventId} is ${status} and has no result.${detail}`);
    this.status = status;
    this.reason = reason;
    this.eventId = eventId;
    this.assignmentId = assignmentId;
    this.questionName = questionName;
  }

  get isLoop() {
    return ["quarantined", "unroutable"].includes(this.status) && /^loop(:|$)/.test(this.reason);
  }
}

/** The reason of a delivery's aborted signal. */
export class Stopped extends RestanteError {
  constructor(reason) {
    super(`The handler must stop: ${reason}.`);
    this.reason = reason;
  }
}

export class OAuthError extends RestanteError {
  constructor(error, description = "", status = 400) {
    super(description ? `${description} [${error}]` : error);
    this.error = error;
    this.description = description;
    this.status = status;
  }
}
export class InvalidClient extends OAuthError {}
export class InvalidScope extends OAuthError {}

const toList = (value) => (Array.isArray(value) ? value.filter(Boolean) : []);

/**
 * Return a sentence for each invalid field, for the rejected recipients, and for each failed part of a turn.
 * @param {JsonObject} [problem]
 */
function describeCauses({ errors, recipients, failures } = {}) {
  return [
    ...toList(errors).map(({ pointer = "", detail = "" }) => `${pointer} ${detail}`.trim().replace(/\.?$/, ".")),
    ...(toList(recipients).length ? [`Recipients: ${recipients.join(", ")}.`] : []),
    ...toList(failures).flatMap(({ part, index, problem }) => [
      `${part}[${index}]: ${problem?.detail ?? ""}`,
      ...describeCauses({ recipients: problem?.recipients }),
    ]),
  ];
}

/** Every server ends the error for an unknown field with the same advice, whatever its version number. */
function explainUnknownFields(text) {
  const rest = text.replaceAll(" Check its spelling or remove it.", "");
  const remedy = "Upgrade the server first, and then its agents.";
  return rest === text ? text : `${rest} Unless you mistyped that name, the server is older than this SDK. ${remedy}`;
}

export class ApiError extends RestanteError {
  retried = false;

  /** @param {Problem} problem */
  constructor(problem) {
    const summary = problem.detail || problem.title || `HTTP ${problem.status}`;
    const request = problem.request_id ? `, request ${problem.request_id}` : "";
    const text = explainUnknownFields([summary, ...describeCauses(problem.fields)].join(" "));
    super(`${text} [${problem.slug}${request}]`);
    this.problem = problem;
    this.status = problem.status;
    this.slug = problem.slug;
    this.retryAfterSeconds = problem.retry_after_seconds;
  }

  member(name) {
    return this.problem.fields[name] ?? null;
  }
}

export class BadRequest extends ApiError {}

export class ValidationFailed extends ApiError {
  errors = toList(this.member("errors"));
}
export class RecipientRefused extends ValidationFailed {
  recipients = this.member("recipients") ?? [];
}
export class IdempotencyKeyReused extends ValidationFailed {}
export class Unauthenticated extends ApiError {}
export class Forbidden extends ApiError {}

export class InsufficientScope extends Forbidden {
  requiredScope = this.member("required_scope");
}

export class NotFound extends ApiError {}
export class Conflict extends ApiError {}

export class StaleClaim extends Conflict {
  reason = this.member("reason") ?? "";
  currentGeneration = this.member("current_generation");
}
export class EventFinal extends Conflict {}

export class ScheduleExists extends Conflict {}

export class IdempotencyInFlight extends Conflict {
  retryable = true;
}

export class TurnConflict extends Conflict {
  failures = toList(this.member("failures"));

  get isStale() {
    // A release also fails if its question cannot be published.
    const hasEnded = (problem) => !problem?.type || /(stale-claim|not-found)$/.test(problem.type);
    return this.failures.some(
      ({ part, problem }) => ["ack", "reject"].includes(part) || (part === "release" && hasEnded(problem)),
    );
  }
}

export class CursorGone extends ApiError {
  reason = this.member("reason") ?? "";
  lost = this.member("lost");
  head = this.member("head") ?? 0;
  epoch = this.member("epoch") ?? "";
  stateUrl = this.member("state_url");
}

export class RevisionGone extends ApiError {}

export class VersionConflict extends ApiError {
  currentVersion = this.member("current_version");
}
export class PayloadTooLarge extends ApiError {}

export class RateLimited extends ApiError {
  retryable = true;
}

export class InboxFull extends ApiError {
  recipients = this.member("recipients") ?? [];
}

export class ServerError extends ApiError {
  retryable = true;
}

export class Overloaded extends ServerError {}
export class OutcomeUnknown extends ServerError {}

const isAnyOf = (types) => (error) => types.some((type) => error instanceof type);

export const isTransientError = isAnyOf([Unreachable, ServerError, RateLimited, UnexpectedResponse]);
export const isContentError = isAnyOf([BadRequest, ValidationFailed, PayloadTooLarge]);
export const isAccessError = isAnyOf([Unauthenticated, InsufficientScope, OAuthError]);
