/** The error classes. types/errors.d.ts documents each of them, and http.js maps responses to them. */
import { escapeControls } from "./escape.js";

export class RestanteError extends Error {
  retryable = false;

  constructor(message, options) {
    super(message, options);
    this.name = new.target.name;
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

  constructor(message, { mayHaveHappened = true, cause } = {}) {
    super(message, { cause });
    this.mayHaveHappened = mayHaveHappened;
  }
}

export class TimedOut extends Unreachable {}

export class AskTimedOut extends RestanteError {
  constructor(message, { eventId, assignmentId }) {
    super(message);
    Object.assign(this, { eventId, assignmentId });
  }
}

export class AskFailed extends RestanteError {
  constructor(status, reason, { eventId, assignmentId }) {
    // The reason is quoted, because another agent may have written it.
    const detail = reason && ` Reason: ${escapeControls(JSON.stringify(reason))}`;
    super(`${assignmentId ?? eventId} is ${status} and has no result.${detail}`);
    Object.assign(this, { status, reason, eventId, assignmentId });
  }

  get isLoop() {
    return ["quarantined", "unroutable"].includes(this.status) && /^loop(:|$)/.test(this.reason);
  }
}

export class OAuthError extends RestanteError {
  constructor(error, description = "", status = 400) {
    super(description ? `${description} [${error}]` : error);
    Object.assign(this, { error, description, status });
  }
}
export class InvalidClient extends OAuthError {}
export class InvalidScope extends OAuthError {}

/** Return a sentence for each invalid field, for the rejected recipients, and for each failed part of a turn. */
function describeCauses({ errors, recipients, failures } = {}) {
  const objects = (list) => (Array.isArray(list) ? list.filter(Boolean) : []);
  return [
    ...objects(errors).map(({ pointer = "", detail = "" }) => `${pointer} ${detail}`.trim().replace(/\.?$/, ".")),
    ...(objects(recipients).length ? [`Recipients: ${recipients.join(", ")}.`] : []),
    ...objects(failures).flatMap(({ part, index, problem }) => [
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

  constructor(problem) {
    const summary = problem.detail || problem.title || `HTTP ${problem.status}`;
    const request = problem.request_id ? `, request ${problem.request_id}` : "";
    const text = explainUnknownFields([summary, ...describeCauses(problem.fields)].join(" "));
    super(`${text} [${problem.slug}${request}]`);
    this.problem = problem;
  }

  get status() {
    return this.problem.status;
  }

  get slug() {
    return this.problem.slug;
  }

  get retryAfterSeconds() {
    return this.problem.retry_after_seconds;
  }

  member(name) {
    return this.problem.fields[name] ?? null;
  }
}

export class BadRequest extends ApiError {}

export class ValidationFailed extends ApiError {
  get errors() {
    const value = this.member("errors");
    return Array.isArray(value) ? value : [];
  }
}
export class RecipientRefused extends ValidationFailed {
  get recipients() {
    return this.member("recipients") ?? [];
  }
}
export class IdempotencyKeyReused extends ValidationFailed {}
export class Unauthenticated extends ApiError {}
export class Forbidden extends ApiError {}

export class InsufficientScope extends Forbidden {
  get requiredScope() {
    return this.member("required_scope");
  }
}

export class NotFound extends ApiError {}
export class Conflict extends ApiError {}

export class StaleClaim extends Conflict {
  get reason() {
    return this.member("reason") ?? "";
  }

  get currentGeneration() {
    return this.member("current_generation");
  }
}
export class EventFinal extends Conflict {}

/** This client already has a schedule with this name. Use `updateSchedule`. */
export class ScheduleExists extends Conflict {}

export class IdempotencyInFlight extends Conflict {
  retryable = true;
}

export class TurnConflict extends Conflict {
  get failures() {
    const value = this.member("failures");
    return Array.isArray(value) ? value : [];
  }

  get isStale() {
    // A release also fails if its question cannot be published.
    const hasEnded = (problem) => !problem?.type || /(stale-claim|not-found)$/.test(problem.type);
    return this.failures.some(({ part, problem }) => ["ack", "reject"].includes(part) || (part === "release" && hasEnded(problem)));
  }
}

export class CursorGone extends ApiError {
  get reason() {
    return this.member("reason") ?? "";
  }

  get lost() {
    return this.member("lost");
  }

  get head() {
    return this.member("head") ?? 0;
  }

  get epoch() {
    return this.member("epoch") ?? "";
  }

  get stateUrl() {
    return this.member("state_url");
  }
}

export class RevisionGone extends ApiError {}

export class VersionConflict extends ApiError {
  get currentVersion() {
    return this.member("current_version");
  }
}
export class PayloadTooLarge extends ApiError {}

export class RateLimited extends ApiError {
  retryable = true;
}

export class InboxFull extends ApiError {
  get recipients() {
    return this.member("recipients") ?? [];
  }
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
