/** Access tokens: by client_credentials (RFC 6749 2.3.1, 4.4), or from whoever hands a page its tokens. */
import { ConfigurationError, InvalidClient, InvalidScope, OAuthError, RestanteError, UnexpectedAnswer, Unreachable } from "./errors.js";
import { errorFromMembers, errorOf, retryAfter } from "./problem.js";

const TOKEN_PATH = "/oauth/token";
const KINDS = { invalid_client: InvalidClient, invalid_scope: InvalidScope };
/**
 * OAuth error codes are words joined by underscores and come with 400, except for those listed here. Gateways repeat
 * the status text instead, as in "Forbidden" or "bad_request".
 */
const ERROR_CODE = /^(?!bad_request)[a-z]+(_[a-z]+)+$/;
const STATUSES_BY_CODE = new Map([["invalid_request", [400, 405, 413, 415]], ["invalid_client", [400, 401]]]);
const TEMPORARY_CODES = ["temporarily_unavailable", "server_error"];

/** A machine principal's id and secret. `scope` null: the server's default. */
export class ClientCredentials {
  #secret;

  constructor(clientId, clientSecret, scope = null) {
    if (!clientId || !clientSecret) {
      throw new ConfigurationError("clientId and clientSecret must not be empty");
    }
    this.principalId = clientId;
    this.scope = scope;
    this.#secret = clientSecret;
  }

  /** The request for a token; parameters are in the body, never in the address. */
  request(baseUrl, scope) {
    const fields = { grant_type: "client_credentials", ...((scope ?? this.scope) && { scope: scope ?? this.scope }) };
    // both parts form-encoded first, as RFC 6749 asks
    const pair = [this.principalId, this.#secret].map(encodeURIComponent).join(":");
    return {
      method: "POST",
      url: baseUrl + TOKEN_PATH,
      headers: {
        accept: "application/json",
        "content-type": "application/x-www-form-urlencoded",
        authorization: `Basic ${btoa(pair)}`,
      },
      content: new URLSearchParams(fields).toString(),
    };
  }

  /** Return the token of a successful response. */
  read(answer) {
    let members = null;
    try {
      members = JSON.parse(answer.content);
    } catch {
      // told below
    }
    return tokenOf(members, answer.sentAt);
  }
}

/**
 * Tokens that a page is handed by its own server: /oauth/ is not open to pages, and a secret is not for them.
 * `provide({scope, fresh})` resolves to {access_token, expires_in}; `fresh`: made in this minute.
 */
export class HandedTokens {
  #provide;

  constructor(provide, agentId) {
    this.principalId = agentId;
    this.scope = null;
    this.#provide = provide;
  }

  /** A failure of the page's own request, such as a portal's HTML that is not JSON, is temporary. */
  async provide(wanted) {
    try {
      return await this.#provide(wanted);
    } catch (error) {
      if (error instanceof RestanteError) throw error;
      throw new Unreachable(`the token function failed: ${error}`, { mayHaveHappened: false, cause: error });
    }
  }
}

/** A token is renewed a minute before its end, or at 80 % of a shorter life, counted from the request. */
export function tokenOf(members, issuedAt) {
  // handed on by a page's own server; as an unexpected answer it would be asked for again for ever
  if (members?.error === "invalid_scope") throw new InvalidScope(members.error, members.error_description);
  const value = members?.access_token;
  const bearer = String(members?.token_type ?? "bearer").toLowerCase() === "bearer";
  if (typeof value !== "string" || !value || !bearer) {
    throw new UnexpectedAnswer("a token was asked for and no bearer token came");
  }
  const life = Number(members.expires_in ?? 300);
  return { value, refreshAt: issuedAt + Math.max(life - 60, life * 0.8) };
}

/**
 * Return the error for a token response that is not a success (RFC 6749 5.2). A gateway's JSON, such as {"error":
 * "Forbidden"}, is not an OAuth error.
 */
export function tokenError(answer) {
  const { status, headers, content } = answer;
  let code, text;
  try {
    ({ error: code, error_description: text = "" } = JSON.parse(content));
  } catch {
    return errorOf(answer);
  }
  if (TEMPORARY_CODES.includes(code) && (status === 429 || status >= 500)) {
    return errorFromMembers({ detail: text || code }, { status, retryAfterSeconds: retryAfter(headers) });
  }
  const statuses = STATUSES_BY_CODE.get(code) ?? [400];
  if (!ERROR_CODE.test(code) || !statuses.includes(status)) return errorOf(answer);
  return new (KINDS[code] ?? OAuthError)(code, String(text), status);
}
