/** Sending one HTTP request, and turning its response into a value or a typed error (RFC 9457). */
import { hex, parseObject, sha256, utf8 } from "./encoding.js";
import * as errors from "./errors.js";
import { quote } from "./escape.js";

/**
 * @import { ClientCore } from "./core.js"
 * @import { Clock, HttpRequest, HttpResponse } from "./types.js"
 */

/** Node's error codes for a connection that was never established. */
const NOT_CONNECTED_CODES = new Set(["ECONNREFUSED", "ENOTFOUND", "EAI_AGAIN", "UND_ERR_CONNECT_TIMEOUT"]);
const TRACEPARENT = /^(?!ff)[0-9a-f]{2}-(?!0{32})[0-9a-f]{32}-(?!0{16})[0-9a-f]{16}-[0-9a-f]{2}$/;
/** Restante's problem types. Gateways send problem documents too, with about:blank or their own URL as the type. */
const PROBLEM_TYPE = /^\/problems\/[a-z0-9-]+$/;
/** The slug of a PayloadTooLarge that a proxy caused. */
export const PROXY_LIMIT = "proxy-limit";
/** A typed "\n" before another header is a line break that the shell did not expand. */
const HEADER = /^([\w!#$%&'*+.^`|~-]+):[ \t]*(?!.*\\n[\w-]+:)([!-~][ -~]*)$/;
const RESERVED_HEADER = new RegExp(
  "^((proxy-)?authorization|host|connection|keep-alive|te|transfer-encoding|upgrade|expect" +
    "|accept(-encoding)?|content-(type|length|encoding|digest)|signature(-input)?|idempotency-key" +
    "|if-(none-)?match|last-event-id|traceparent|restante-version|mcp-(method|name|protocol-version))$",
);
const IDEMPOTENCY_KEY = /^[^\p{Cc}\p{Surrogate}]{1,128}$/u;
const PLAIN_VALUE = /^[!-~]([ -~]*[!-~])?$/;
/** The other headers that have a caller's value, and the option that gives it. */
const CONDITIONS = { "if-match": "ifVersion", "if-none-match": "etag" };

const ERROR_BY_SLUG = {
  "validation-error": errors.ValidationFailed,
  "recipient-refused": errors.RecipientRefused,
  "idempotency-key-reused": errors.IdempotencyKeyReused,
  "idempotency-in-flight": errors.IdempotencyInFlight,
  unauthenticated: errors.Unauthenticated,
  "insufficient-scope": errors.InsufficientScope,
  "not-found": errors.NotFound,
  "stale-claim": errors.StaleClaim,
  "schedule-exists": errors.ScheduleExists,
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

/** The fallback for problem types that this version does not know. */
const ERROR_BY_STATUS = {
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

/** Return whether a URL's `hostname` is localhost, a name under it (RFC 6761), in 127.0.0.0/8, or ::1. */
export const isLoopback = (hostname) =>
  /(^|\.)localhost\.?$|^127(\.\d+){3}$|^\[::(1|ffff:7f[0-9a-f]{2}:[0-9a-f]+)\]$/.test(hostname);

/** Return whether `value` is a valid traceparent header (W3C Trace Context). */
export const isTraceparent = (value) => typeof value === "string" && TRACEPARENT.test(value);

/**
 * Return a request's own headers in ASCII. Throws ConfigurationError for a caller's invalid value.
 * @param {Record<string, string>} given
 */
export async function encodeHeaders(given) {
  const { "idempotency-key": key, ...headers } = given;
  for (const [name, option] of Object.entries(CONDITIONS)) {
    if (name in headers && !PLAIN_VALUE.test(headers[name])) {
      throw new errors.ConfigurationError(
        `${option} must be a value that the server has returned, not ${quote(headers[name])}.`,
      );
    }
  }
  return key == null ? headers : { ...headers, "idempotency-key": await encodeKey(key) };
}

/** Return the header for an idempotency key. The Python SDK must send the same. */
async function encodeKey(given) {
  const key = String(given);
  if (key === "[object Object]" || !IDEMPOTENCY_KEY.test(key)) {
    throw new errors.ConfigurationError(
      `idempotencyKey must be a string of 1 to 128 characters without control characters, not ${quote(key)}.`,
    );
  }
  const trimmed = key.replace(/^ +| +$/g, ""); // HTTP ignores spaces around a header's value.
  return PLAIN_VALUE.test(trimmed) ? trimmed : `sha256:${hex(await sha256(utf8(key)))}`;
}

/** Return a fetch function that adds the lines of RESTANTE_HEADERS to requests to `origin`. Errors contain no value. */
export function addHeaders(fetch, origin, text) {
  if (!text) return fetch;
  const added = {};
  for (const [index, line] of text.split("\n").entries()) {
    if (!line.trim()) continue;
    const invalid = (problem) => new errors.ConfigurationError(`Line ${index + 1} of RESTANTE_HEADERS ${problem}`);
    const match = HEADER.exec(line.trim());
    if (!match) throw invalid("is not a header. Write one `Name: value` in ASCII on each line, with real line breaks.");
    const name = match[1].toLowerCase();
    if (RESERVED_HEADER.test(name)) throw invalid(`sets ${name}, which the protocol needs. Use another header.`);
    if (Object.hasOwn(added, name)) throw invalid("repeats a header. Remove one of the lines.");
    added[name] = match[2];
  }
  return (url, init) =>
    fetch(url, new URL(url).origin === origin ? { ...init, headers: { ...init.headers, ...added } } : init);
}

/**
 * Send one request without cookies, caching or redirects. A redirect could take the token to another host.
 *
 * @param {ClientCore} core
 * @param {HttpRequest} request
 * @returns {Promise<HttpResponse>}
 * @throws {Unreachable} If no complete response arrives.
 */
export async function send({ fetch, clock }, { method, url, headers, body, timeoutSeconds, stream, signal }) {
  const controller = new AbortController();
  const abort = () => controller.abort(new errors.Unreachable("The request was aborted."));
  signal?.addEventListener("abort", abort, { once: true });
  if (signal?.aborted) abort();
  try {
    return await withTimeout(clock, timeoutSeconds, controller, async () => {
      const sentAt = clock.now();
      const response = await fetch(url, {
        method,
        headers,
        body,
        redirect: "manual",
        credentials: "omit",
        cache: "no-store",
        referrerPolicy: "no-referrer",
        signal: controller.signal,
      });
      const { status } = response;
      const isStream =
        stream && status === 200 && response.headers.get("content-type")?.startsWith("text/event-stream");
      return {
        status,
        headers: response.headers,
        text: isStream ? "" : await response.text(),
        stream: isStream ? { body: response.body, controller } : null,
        sentAt,
        receivedAt: clock.now(),
      };
    });
  } catch (error) {
    throw toNetworkError(error, controller.signal);
  } finally {
    signal?.removeEventListener("abort", abort);
  }
}

/**
 * Run `operation`, and abort `controller` with TimedOut if it takes longer than `seconds`.
 * @param {Clock} clock
 * @param {number} seconds
 * @param {AbortController} controller
 * @param {() => Promise<any>} operation
 */
export async function withTimeout(clock, seconds, controller, operation) {
  const finished = new AbortController();
  clock.sleep(seconds, finished.signal).then(() => {
    if (!finished.signal.aborted) controller.abort(new errors.TimedOut(`The server did not respond for ${seconds} s.`));
  });
  try {
    return await operation();
  } finally {
    finished.abort();
  }
}

/**
 * Convert an error from fetch() or from reading a body to Unreachable, unless it is one of the SDK's own.
 * @param {any} error
 * @param {AbortSignal} signal
 */
export function toNetworkError(error, signal) {
  if (signal.aborted && signal.reason instanceof errors.Unreachable) return signal.reason;
  if (error instanceof errors.RestanteError) return error;
  const code = error?.cause?.code ?? error?.code;
  const text = error?.message ?? "";
  const cause = [text, text.includes(code) ? null : code].filter(Boolean).join(": ") || "unknown error";
  const message = `No response from the server (${cause}). Check that it is running and that the URL is correct.`;
  return new errors.Unreachable(message, { mayHaveHappened: !NOT_CONNECTED_CODES.has(code), cause: error });
}

/**
 * Return whether a response is a 2xx with a JSON object that has the field `expects`, if one is given.
 * @param {HttpResponse} response
 * @param {string} expects
 */
export function isJsonSuccess({ status, text }, expects) {
  if (status < 200 || status >= 300 || !/^\s*\{/.test(text)) return false;
  return expects === undefined || text.includes(`"${expects}"`);
}

/**
 * Return the JSON object in a successful response. Throws UnexpectedResponse if there is none.
 * @param {HttpResponse} response
 */
export function parseBody(response) {
  const body = parseObject(response.text);
  if (body !== null) return body;
  throw new errors.UnexpectedResponse(
    `${describe(response)} is not valid JSON. Check that the URL is a Restante server.`,
  );
}

/** @param {HttpResponse} response */
const describe = ({ status, headers }) =>
  `The response (HTTP ${status}, ${headers.get("content-type") ?? "no content type"})`;

/**
 * Return the error for an unsuccessful response. Anything but Restante's own problem document is a temporary failure.
 * @param {HttpResponse} response
 */
export function errorFromResponse(response) {
  const { status, headers, text } = response;
  let problem = headers.get("content-type")?.includes("json") ? parseObject(text) : null;
  if (status < 400 || typeof problem?.type !== "string" || !PROBLEM_TYPE.test(problem.type)) {
    const detail =
      `${describe(response)} did not come from Restante. It may be from a proxy or a captive portal. ` +
      "If this continues, check the URL, the network and the proxy's limits." +
      (status < 404 ? " If an access gate asks for a login, set RESTANTE_HEADERS to pass it." : "");
    if (status !== 429 && status < 500) return new errors.IntermediaryError(detail, { status });
    problem = { detail };
  }
  const requestId = headers.get("x-request-id");
  return errorFromProblem(problem, { status, requestId, retryAfterSeconds: parseRetryAfter(headers) });
}

/** Return the ApiError subclass instance for a problem document. */
export function errorFromProblem(fields, { status, requestId = null, retryAfterSeconds = null }) {
  const slug =
    String(fields.type ?? "")
      .replace(/\/+$/, "")
      .split("/")
      .pop() || `http-${status}`;
  const ErrorClass = Object.hasOwn(ERROR_BY_SLUG, slug) ? ERROR_BY_SLUG[slug] : errorClassForStatus(status, fields);
  return new ErrorClass({
    slug,
    status,
    title: String(fields.title ?? ""),
    detail: String(fields.detail ?? ""),
    instance: String(fields.instance ?? ""),
    request_id: requestId || String(fields.request_id ?? ""),
    retry_after_seconds: retryAfterSeconds,
    fields,
  });
}

function errorClassForStatus(status, fields) {
  if (status === 410 && !("head" in fields)) return "memory_revision" in fields ? errors.RevisionGone : errors.ApiError;
  return ERROR_BY_STATUS[status] ?? (status >= 500 ? errors.ServerError : errors.ApiError);
}

/** Return the error for a request that a proxy refuses with 413 while it passes small ones. */
export function proxyLimitError(sizeBytes) {
  const detail =
    `A proxy rejected this request of ${sizeBytes} bytes with HTTP 413, but accepts smaller requests. ` +
    "Send a smaller result, or raise the proxy's limit (nginx: client_max_body_size).";
  return errorFromProblem({ type: PROXY_LIMIT, detail }, { status: 413 });
}

/**
 * Return the Retry-After header in seconds (RFC 9110 10.2.3), or null if it is missing or invalid.
 * @param {Headers} headers
 */
export function parseRetryAfter(headers) {
  const value = (headers.get("retry-after") ?? "").trim();
  if (/^\d{1,9}(\.\d+)?$/.test(value)) return Number(value);
  const seconds = parseHttpDate(value) - serverTime(headers); // This does not depend on the local clock.
  return Number.isFinite(seconds) ? Math.max(0, seconds) : null;
}

/**
 * Return the Date header in Unix seconds, or NaN. Browsers hide this header in cross-origin responses.
 * @param {Headers} headers
 */
const serverTime = (headers) => parseHttpDate(headers.get("date") ?? "");

/** Return a header's date in Unix seconds, or NaN. Date.parse would read one without a zone as local time. */
const parseHttpDate = (text) => Date.parse(/([A-Z]|[+-]\d\d:?\d\d)$/.test(text) ? text : `${text} GMT`) / 1000;
