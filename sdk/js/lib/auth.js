/** OAuth access tokens: the two ways to get them, and their cache. */
import { parseObject } from "./encoding.js";
import * as errors from "./errors.js";
import { errorFromProblem, errorFromResponse, parseRetryAfter } from "./http.js";
import { platform } from "./platform.js";
import { importSigningKey } from "./signing.js";

/**
 * @import { ClientCore } from "./core.js"
 * @import { HttpResponse, Token } from "./types.js"
 */

const ERROR_BY_CODE = { invalid_client: errors.InvalidClient, invalid_scope: errors.InvalidScope };
/**
 * OAuth error codes are words joined by underscores and come with 400, except for those listed here. Gateways repeat
 * the status text instead, as in "Forbidden" or "bad_request".
 */
const ERROR_CODE = /^(?!bad_request)[a-z]+(_[a-z]+)+$/;
const STATUSES_BY_CODE = new Map([
  ["invalid_request", [400, 405, 413, 415]],
  ["invalid_client", [400, 401]],
]);
/** fetch() would quote a token with other characters in its error. */
const HEADER_TEXT = /^[!-~]+$/;
const TEMPORARY_CODES = ["temporarily_unavailable", "server_error"];

/** Gets tokens with a client ID and secret (RFC 6749 2.3.1 and 4.4). A null `scope` means the server's default. */
export class SecretCredentials {
  #secret;

  constructor(clientId, clientSecret, scope = null) {
    this.principalId = clientId;
    this.scope = scope;
    this.#secret = clientSecret;
  }

  /**
   * @param {ClientCore} core
   * @param {{scope: string | null, fresh: boolean}} options
   */
  async fetchToken(core, { scope }) {
    const form = new URLSearchParams({ grant_type: "client_credentials" });
    if (scope ?? this.scope) form.set("scope", scope ?? this.scope);
    const headers = {
      accept: "application/json",
      "content-type": "application/x-www-form-urlencoded",
      // RFC 6749 requires both parts to be URL-encoded first.
      authorization: `Basic ${btoa([this.principalId, this.#secret].map(encodeURIComponent).join(":"))}`,
    };
    const request = { url: `${core.baseUrl}/oauth/token`, headers, body: form.toString() };
    const response = await core.requestToken(request, errorFromTokenResponse);
    return parseToken(parseObject(response.text), response.sentAt);
  }
}

/** Gets tokens from the application's `token` function. A web page uses this, because it cannot keep a secret. */
export class CallbackCredentials {
  scope = null;
  #getToken;

  constructor(agentId, getToken) {
    this.principalId = agentId;
    this.#getToken = getToken;
  }

  /**
   * @param {ClientCore} core
   * @param {{scope: string | null, fresh: boolean}} options
   */
  async fetchToken(core, { scope, fresh }) {
    const requestedAt = core.clock.now();
    let body;
    try {
      body = await this.#getToken({ scope, fresh });
    } catch (error) {
      if (error instanceof errors.RestanteError) throw error;
      // Treat this as temporary. For example, a captive portal may have returned HTML to the page's own request.
      throw new errors.Unreachable(`The token function failed: ${error}`, { mayHaveHappened: false, cause: error });
    }
    return parseToken(body, requestedAt);
  }
}

/** Caches one token per scope. Concurrent callers share one token request. */
export class TokenCache {
  /** @type {Map<string | null, Token>} */
  #tokens = new Map();
  #pending = new Map();

  /**
   * Return a token, as from parseToken(), whose value is not `rejected`.
   * @param {ClientCore} core
   * @param {string} scope
   * @param {string} [rejected]
   * @returns {Promise<Token>}
   */
  async get(core, scope, rejected = null) {
    const cached = this.#tokens.get(scope);
    if (cached && cached.value !== rejected && core.clock.now() < cached.refreshAt) return cached;
    const mustBeNew = rejected !== null;
    if (!platform.canSharePromises) return this.#fetch(core, scope, mustBeNew);
    const key = `${mustBeNew} ${scope}`;
    if (!this.#pending.has(key)) {
      this.#pending.set(
        key,
        this.#fetch(core, scope, mustBeNew).finally(() => this.#pending.delete(key)),
      );
    }
    return this.#pending.get(key);
  }

  /** Whether the default token may read wherever it may claim. A stream covers only what it may read. */
  get readsClaimedProjects() {
    const scopes = this.#tokens.get(null)?.scopes ?? [];
    return scopes.every((scope) => scopes.includes(scope.replace(/:claim$/, ":read")));
  }

  clear() {
    this.#tokens.clear();
  }

  /**
   * Request all scopes. If that is denied, try again without the optional ones, which end in "?".
   * @param {ClientCore} core
   * @param {string} scope
   * @param {boolean} fresh
   */
  async #fetch(core, scope, fresh) {
    const request = (names) =>
      core.credentials.fetchToken(core, { scope: names, fresh }).catch((error) => {
        if (!(error instanceof errors.InvalidScope && names) || names.includes("~")) throw error;
        throw new errors.InvalidScope(error.error, `${error.description} Requested: ${names}.`);
      });
    const token = await request(scope?.replaceAll("?", "") ?? null).catch((error) => {
      if (!(error instanceof errors.InvalidScope && scope?.includes("?"))) throw error;
      return request(
        scope
          .split(" ")
          .filter((name) => !name.endsWith("?"))
          .join(" "),
      );
    });
    this.#tokens.set(scope, token);
    return token;
  }
}

/**
 * Read a token response. A token is refreshed a minute before expiry, or after 80% of a short lifetime.
 * @returns {Promise<Token>}
 */
async function parseToken(body, requestedAt) {
  // A page's backend passes this error on. As an UnexpectedResponse it would be retried forever.
  if (body?.error === "invalid_scope") throw new errors.InvalidScope(body.error, body.error_description);
  const value = body?.access_token;
  const isBearer = String(body?.token_type ?? "bearer").toLowerCase() === "bearer";
  if (typeof value !== "string" || !HEADER_TEXT.test(value) || !isBearer) {
    throw new errors.UnexpectedResponse("The token response does not contain a bearer token.");
  }
  const lifetime = Number(body.expires_in ?? 300);
  const scopes = String(body.scope ?? "").split(" ");
  const { signing_key_id: keyId, signing_key: secret } = body;
  const signingKey = keyId && secret ? await importSigningKey(keyId, secret) : null;
  const refreshAt = requestedAt + Math.max(lifetime - 60, lifetime * 0.8);
  return { value, scopes, issuer: findIssuer(value), signingKey, refreshAt };
}

/** Return the `iss` claim (RFC 9068), which is the server's public URL, or undefined. */
function findIssuer(accessToken) {
  try {
    return JSON.parse(atob(accessToken.split(".")[1].replaceAll("-", "+").replaceAll("_", "/"))).iss;
  } catch {
    return undefined;
  }
}

/**
 * Return the error for an unsuccessful token response (RFC 6749 5.2). A gateway's JSON is not an OAuth error.
 * @param {HttpResponse} response
 */
function errorFromTokenResponse(response) {
  const { status, headers, text } = response;
  const { error: code, error_description: description = "" } = parseObject(text) ?? {};
  if (TEMPORARY_CODES.includes(code) && (status === 429 || status >= 500)) {
    return errorFromProblem({ detail: description || code }, { status, retryAfterSeconds: parseRetryAfter(headers) });
  }
  const statuses = STATUSES_BY_CODE.get(code) ?? [400];
  if (!ERROR_CODE.test(code) || !statuses.includes(status)) return errorFromResponse(response);
  return new (ERROR_BY_CODE[code] ?? errors.OAuthError)(code, String(description), status);
}
