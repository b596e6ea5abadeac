/** The error classes. All of them extend RestanteError. */
import type { StopReason } from "./agent.js";
import type { JsonObject } from "./wire.js";

/** The base class of the SDK's errors. */
export class RestanteError extends Error {
  /** Whether the same request, with the same idempotency key, may be sent again. */
  retryable: boolean;
}
/** An option is missing or invalid. The message says how to fix it. */
export class ConfigurationError extends RestanteError {}
/** The response cannot be understood, for example because a required field is missing. */
export class UnexpectedResponse extends RestanteError {}
/**
 * A proxy, gateway or captive portal responded instead of the server. This is temporary, and `status` says nothing
 * about the event or the credentials. A proxy's 429 and 5xx become RateLimited and ServerError instead.
 */
export class IntermediaryError extends UnexpectedResponse {
  status: number;
}
/** The error that a delivery's signal is aborted with. Let it propagate out of the handler. */
export class Stopped extends RestanteError {
  readonly reason: StopReason;
}
/** No response arrived. */
export class Unreachable extends RestanteError {
  /** False only if the request certainly did not reach the server. */
  mayHaveHappened: boolean;
}
/** The server did not respond within the timeout, or a stream went silent. */
export class TimedOut extends Unreachable {}
/** No result arrived in time. The question stays open, so pass `eventId` to waitForResult() later. */
export class AskTimedOut extends RestanteError {
  /** The question's event. It is null only for an assignment that was never fetched. */
  eventId: string | null;
  /** The assignment, if the question was sent by capability. */
  assignmentId: string | null;
}
/** A question ended without a result. */
export class AskFailed extends RestanteError {
  /** It is "unverified" if `requirePerson` was set and no person gave the result. */
  status: "quarantined" | "cancelled" | "expired" | "erased" | "unroutable" | "unverified";
  /** The name that was passed to delivery.ask(), or null for any other question. */
  questionName: string | null;
  /**
   * Why it ended. For quarantine, it starts with rejected, attempts_exhausted, release_loop or loop. The rest is the
   * last error, which the agent may have written.
   */
  reason: string;
  /** Whether the loop limit stopped this question, or one that was asked to answer it. */
  readonly isLoop: boolean;
  /** The question's event, or null if no agent was eligible. */
  eventId: string | null;
  assignmentId: string | null;
}
/** The token endpoint rejected the request. `error` is the error code from RFC 6749 5.2. */
export class OAuthError extends RestanteError {
  error: string;
  description: string;
  status: number;
}
/** The client ID or secret is wrong, or the client is disabled. */
export class InvalidClient extends OAuthError {}
/** The requested scope is not granted to the client. */
export class InvalidScope extends OAuthError {}

/** A problem document (RFC 9457). `slug` is the last segment of its type, and `fields` is the raw document. */
export interface Problem {
  slug: string;
  status: number;
  title: string;
  detail: string;
  instance: string;
  request_id: string;
  retry_after_seconds: number | null;
  fields: JsonObject;
}
/** The server responded with an error. */
export class ApiError extends RestanteError {
  readonly problem: Problem;
  /** Whether an earlier attempt of the same request may have taken effect and caused this error. */
  retried: boolean;
  readonly status: number;
  readonly slug: string;
  /** The Retry-After header in seconds, or null. */
  readonly retryAfterSeconds: number | null;
  /** Return a field of the problem document, or null. */
  member(name: string): any;
}
/** 400: The request is malformed. */
export class BadRequest extends ApiError {}
/** 422: A field is invalid. `errors` has a JSON pointer and a message for each field. */
export class ValidationFailed extends ApiError {
  readonly errors: { pointer: string; detail: string }[];
}
/** 422: The listed recipients cannot receive the event. */
export class RecipientRefused extends ValidationFailed {
  readonly recipients: string[];
}
/** 422: The idempotency key was already used with a different request. */
export class IdempotencyKeyReused extends ValidationFailed {}
/** 401: Even a new token was rejected, or the request signature is invalid. */
export class Unauthenticated extends ApiError {}
/** 403: The client may not do this. */
export class Forbidden extends ApiError {}
/** 403: The token lacks `requiredScope`. */
export class InsufficientScope extends Forbidden {
  readonly requiredScope: string | null;
}
/** 404: The resource does not exist, or the client may not see it. */
export class NotFound extends ApiError {}
/** 409: The request conflicts with the state of the resource. */
export class Conflict extends ApiError {}
/** 409: The lease has ended, and nothing was changed. Stop working, because another consumer may hold the event. */
export class StaleClaim extends Conflict {
  /** One of lease_expired, released, reclaimed, completed, cancelled, quarantined, expired and never_claimed. */
  readonly reason: string;
  readonly currentGeneration: number | null;
}
/** 409: The event has already reached a final status. */
export class EventFinal extends Conflict {}
/** 409: This client already has a schedule with this name. Use `schedules.update`. */
export class ScheduleExists extends Conflict {}
/** 409: The first request with this idempotency key is still running. */
export class IdempotencyInFlight extends Conflict {}
/** 409: A part of the turn failed, so none of it was applied. */
export class TurnConflict extends Conflict {
  readonly failures: { part: string; index: number; problem: JsonObject }[];
  /** Whether the turn failed because a lease has ended. */
  readonly isStale: boolean;
}
/** 410: The cursor or epoch is no longer valid. Fetch `stateUrl` and continue from the cursor in the response. */
export class CursorGone extends ApiError {
  readonly reason: string;
  /** The range of events that were deleted, or null if the epoch changed. */
  readonly lost: { from: number; to: number; count: number; unsettled: number } | null;
  readonly head: number;
  readonly epoch: string;
  readonly stateUrl: string | null;
}
/** 410: Memory changes after this revision are no longer available. Fetch the state instead. */
export class RevisionGone extends ApiError {}
/** 412: The key does not have the expected version. `currentVersion` is null if the key does not exist. */
export class VersionConflict extends ApiError {
  readonly currentVersion: number | null;
}
/** 413: The request exceeds a size limit of the server or of a proxy. */
export class PayloadTooLarge extends ApiError {}
/** 429: Wait for `retryAfterSeconds` before the next request. */
export class RateLimited extends ApiError {}
/** 429: The inboxes of `recipients` are at their limit. Nothing was published. */
export class InboxFull extends ApiError {
  readonly recipients: string[];
}
/** 5xx: The server, or a proxy in front of it, failed. */
export class ServerError extends ApiError {}
/** 503: No database connection was free. Nothing was changed. */
export class Overloaded extends ServerError {}
/** 503: The server lost its database connection during COMMIT. Retry with the same idempotency key. */
export class OutcomeUnknown extends ServerError {}

/** Return whether an error is temporary, so that the same request may succeed later. */
export function isTransientError(error: unknown): boolean;
/** Return whether the server rejected the request's content (400, 413 or 422), so that a retry would fail too. */
export function isContentError(error: unknown): boolean;
/** Return whether an error is about credentials or scopes, which a member can restore. */
export function isAccessError(error: unknown): boolean;
