/** From an answer that refuses to the error it stands for (RFC 9457). */
import * as errors from "./errors.js";

const BY_SLUG = {
  "validation-error": errors.ValidationFailed,
  "recipient-refused": errors.RecipientRefused,
  "idempotency-key-reused": errors.IdempotencyKeyReused,
  "idempotency-in-flight": errors.IdempotencyInFlight,
  unauthenticated: errors.Unauthenticated,
  "insufficient-scope": errors.InsufficientScope,
  "not-found": errors.NotFound,
  "stale-claim": errors.StaleClaim,
  "event-final": errors.EventFinal,
  "turn-conflict": errors.TurnConflict,
  "cursor-gone": errors.CursorGone,
  "version-conflict": errors.VersionConflict,
  "payload-too-large": errors.PayloadTooLarge,
  "rate-limited": errors.RateLimited,
  "inbox-full": errors.InboxFull,
  overloaded: errors.Overloaded,
  "outcome-unknown": errors.OutcomeUnknown,
};

/** For slugs added after this version. */
const BY_STATUS = {
  400: errors.BadRequest,
  401: errors.Unauthenticated,
  403: errors.Forbidden,
  404: errors.NotFound,
  409: errors.Conflict,
  410: errors.CursorGone,
  412: errors.VersionConflict,
  413: errors.PayloadTooLarge,
  422: errors.ValidationFailed,
  429: errors.RateLimited,
};

/** Gateways send problem documents too, with about:blank or a URL of their own as the type. */
const PROBLEM_TYPE = /^\/problems\/[a-z0-9-]+$/;

/**
 * Return the error for a response that is not a success. Only Restante's own problem document is a verdict. Anything
 * else is a temporary failure.
 */
export function errorOf({ status, headers, content }) {
  let members = documentOf(headers, content);
  if (status < 400 || typeof members.type !== "string" || !PROBLEM_TYPE.test(members.type)) {
    const detail =
      `HTTP ${status} (${headers.get("content-type") ?? "no content type"}) did not come from Restante: something ` +
      `between the agent and the server, such as a proxy, ${status >= 400 ? "refused" : "answered"} the request. ` +
      "If this lasts, check the network, the proxy's limits and that the URL is a Restante server";
    if (status !== 429 && status < 500) return new errors.IntermediaryError(detail, { status });
    members = { detail };
  }
  return errorFromMembers(members, {
    status,
    requestId: headers.get("x-request-id") ?? "",
    retryAfterSeconds: retryAfter(headers),
  });
}

/**
 * Return whether a response is a 2xx with a JSON object that has the field `required`, if one is given. An error, a
 * redirect and a captive portal's page are not.
 */
export function isJsonSuccess({ status, content }, required) {
  if (status < 200 || status >= 300 || !/^\s*\{/.test(content)) return false;
  return required === undefined || content.includes(`"${required}"`);
}

/** The slug of a PayloadTooLarge that a proxy caused. */
export const PROXY_LIMIT = "proxy-limit";

/** Return the error for a request that a proxy refuses with 413 while it passes small ones. */
export function proxyLimitError(sizeBytes) {
  const detail =
    `The request has ${sizeBytes} bytes, and a proxy between the agent and the server refuses it with HTTP 413 although ` +
    "smaller requests pass. Send a smaller result, or raise the proxy's limit (nginx: client_max_body_size).";
  return errorFromMembers({ type: PROXY_LIMIT, detail }, { status: 413 });
}

/** The typed error for a problem document, also for one inside a settle result. */
export function errorFromMembers(members, { status, requestId = "", retryAfterSeconds = null }) {
  const slug = String(members.type ?? "").replace(/\/+$/, "").split("/").pop() || `http-${status}`;
  const kind = Object.hasOwn(BY_SLUG, slug) ? BY_SLUG[slug] : kindByStatus(status, members);
  return new kind({
    slug,
    status,
    title: String(members.title ?? ""),
    detail: String(members.detail ?? ""),
    instance: String(members.instance ?? ""),
    request_id: requestId || String(members.request_id ?? ""),
    retry_after_seconds: retryAfterSeconds,
    members,
  });
}

function kindByStatus(status, members) {
  if (status === 410 && !("head" in members)) {
    return "memory_revision" in members ? errors.RevisionGone : errors.ApiError;
  }
  return BY_STATUS[status] ?? (status >= 500 ? errors.ServerFailure : errors.ApiError);
}

/**
 * `Retry-After` in seconds, from either form of RFC 9110 10.2.3; null when absent or odd. A date is measured
 * against the answer's own `Date`, so a clock that is off does no harm.
 */
export function retryAfter(headers) {
  const text = (headers.get("retry-after") ?? "").trim();
  if (/^\d+(\.\d+)?$/.test(text)) return Number(text);
  const seconds = (Date.parse(text) - Date.parse(headers.get("date") ?? "")) / 1000;
  return Number.isFinite(seconds) ? Math.max(0, seconds) : null;
}

function documentOf(headers, content) {
  if (!(headers.get("content-type") ?? "").includes("json")) return {};
  try {
    const members = JSON.parse(content);
    return members !== null && typeof members === "object" && !Array.isArray(members) ? members : {};
  } catch {
    return {};
  }
}
