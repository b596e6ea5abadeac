/** The request pipeline behind every Client method: add a token and a signature, send, and retry. */

import { CallbackCredentials, SecretCredentials, TokenCache } from "./auth.js";
import { restoreNames } from "./class_names.js";
import { isObject, jsonSize, MAX_DEPTH, omitNulls, toJsonValue } from "./encoding.js";
import { hideLocals } from "./error_reports.js";
import * as errors from "./errors.js";
import {
  addHeaders,
  encodeHeaders,
  errorFromResponse,
  isJsonSuccess,
  isLoopback,
  isTraceparent,
  parseBody,
  proxyLimitError,
  send,
} from "./http.js";
import { stringifyJson } from "./json.js";
import { checkNames, checkRange, omitUndefined, toFields } from "./options.js";
import { platform } from "./platform.js";
import { RequestSigner } from "./signing.js";
import { SharedState } from "./state.js";
import { DEFAULT_RETRY, requestRetryDelay, systemClock } from "./timing.js";

/**
 * @import { Delivery } from "./job/delivery.js"
 * @import { ClientOptions, Clock, HttpResponse, RequestOptions, SdkError } from "./types.js"
 */

const OPTIONS = `baseUrl clientId clientSecret token timeout maxRetries scope agentId sign state stateDir traceparent
  proxy caFile fetch`.split(/\s+/);
const VARIABLES = { baseUrl: "RESTANTE_URL", clientId: "RESTANTE_CLIENT_ID", clientSecret: "RESTANTE_CLIENT_SECRET" };
/** A longer timeout was probably meant in milliseconds. */
const MAX_TIMEOUT_SECONDS = 900;
const MAX_SIGNATURE_RETRIES = 3;
/** After this long, an attempt's token or signature may have expired while the machine slept. */
const STALE_ATTEMPT_SECONDS = 60;
/** A 413 for a body of at most this size is never attributed to its size. */
const SMALL_BODY_BYTES = 1024;
/** The levels of a request body around a payload, as in {"events": [{"payload": …}]}. */
const ENVELOPE_DEPTH = 3;

restoreNames(errors);

/** A client's settings and its request pipeline. Copies made by with() share `tokens`, `signer`, `store` and `server`. */
export class ClientCore {
  /** @type {string | null} */ baseUrl;
  /** @type {SecretCredentials | CallbackCredentials} */ credentials;
  /** @type {string[]} */ missingSettings;
  /** @type {boolean} */ isAgent;
  /** @type {string | null} */ agentId;
  /** @type {number} */ timeout;
  /** @type {ClientOptions["maxRetries"]} */ maxRetries;
  /** @type {ClientOptions["traceparent"]} */ traceparent;
  /** @type {Delivery | string | null | undefined} */ causedBy;
  /** @type {AbortSignal | undefined} */ signal;
  /** @type {() => number} */ random;
  /** @type {Clock} */ clock;
  /** @type {typeof fetch} */ fetch;
  /** @type {TokenCache} */ tokens;
  /** @type {RequestSigner} */ signer;
  /** @type {SharedState} */ store;
  /** @type {{version: string | null}} */ server;

  /** @param {Partial<ClientCore>} settings */
  constructor(settings) {
    Object.assign(this, settings);
  }

  /**
   * Build the core from the options of `new Client()`. Tests can also pass `clock` and `random`.
   * @param {ClientOptions & Partial<Pick<ClientCore, "clock" | "random">>} given
   */
  static fromOptions(given) {
    const { clock = systemClock, random = Math.random, ...options } = given;
    checkNames("Client", OPTIONS, isObject(given) ? options : given);
    const { token, scope, agentId, timeout = 15, maxRetries = DEFAULT_RETRY, traceparent } = options;
    const { baseUrl, clientId, clientSecret, missingSettings } = readConnection(options);
    if (token && clientSecret) {
      throw new errors.ConfigurationError("Pass either clientId and clientSecret, or agentId and token.");
    }
    if (options.fetch && (options.proxy || options.caFile)) {
      throw new errors.ConfigurationError("The fetch option replaces proxy and caFile. Pass either it or them.");
    }
    for (const [name, value] of Object.entries({ ID: clientId, secret: clientSecret })) {
      if (/[^ -~]/.test(value ?? "")) {
        throw new errors.ConfigurationError(
          `The client ${name} (RESTANTE_CLIENT_${name.toUpperCase()}) contains a line break or another invalid ` +
            "character. Copy it again.",
        );
      }
      if (/^ | $/.test(value ?? "")) {
        throw new errors.ConfigurationError(
          `The client ${name} (RESTANTE_CLIENT_${name.toUpperCase()}) starts or ends with a space. Remove it.`,
        );
      }
    }
    const credentials = token
      ? new CallbackCredentials(agentId ?? clientId ?? "", token)
      : new SecretCredentials(clientId ?? "", clientSecret, scope);
    const { principalId } = credentials;
    const isAgent = principalId.startsWith("agt_");
    return new ClientCore({
      baseUrl,
      credentials,
      missingSettings,
      isAgent,
      agentId: agentId ?? (isAgent ? principalId : null),
      ...checkOverrides({ timeout, maxRetries, traceparent }),
      random,
      clock,
      fetch: baseUrl && createFetch(baseUrl, options),
      tokens: new TokenCache(),
      signer: new RequestSigner(options.sign ?? null),
      store: new SharedState(options.state, { origin: baseUrl, agentId: principalId, stateDir: options.stateDir }),
      server: { version: null },
    });
  }

  /** @param {Partial<ClientCore>} overrides */
  with(overrides) {
    return new ClientCore({ ...this, ...overrides });
  }

  /** Throw if the client has no credentials. Its constructor does not, so that a build or a test needs none. */
  requireCredentials() {
    if (this.missingSettings.length) throw missingSettingsError(this.missingSettings);
  }

  /** The Delivery whose handler uses this client, if it is known. */
  get delivery() {
    return this.causedBy && typeof this.causedBy === "object" ? this.causedBy : platform.handlerContext.getStore();
  }

  /** The default causation_id of new events, or null. `restante-agent listen --exec` sets the variable. */
  get causationId() {
    if (this.causedBy === null || typeof this.causedBy === "string") return this.causedBy;
    return this.delivery?.event.event_id ?? (platform.environment().RESTANTE_EVENT_ID || null);
  }

  /** The project of the event that this agent is handling, or null. `restante-agent listen --exec` sets the variables. */
  get eventProject() {
    const handlingId = this.delivery?.agentId ?? this.agentId;
    if (!this.isAgent || handlingId !== this.agentId) return null;
    const { RESTANTE_EVENT_ID: eventId, RESTANTE_PROJECT: project } = platform.environment();
    return this.delivery?.event.project ?? ((eventId && project) || null);
  }

  /** Whether a request gets a token for its own scopes. A service's token has all its scopes. */
  get requestsScopes() {
    return this.isAgent && this.credentials.scope === null;
  }

  get agentPath() {
    this.requireCredentials();
    if (this.agentId) return `/api/v1/agents/${this.agentId}`;
    throw new errors.ConfigurationError(
      `${this.credentials.principalId} has no inbox. Use an agent's credentials, or pass the agentId option.`,
    );
  }

  /**
   * Call request() and return the parsed body.
   * @param {string} method
   * @param {string} path
   * @param {RequestOptions} [options]
   */
  async json(method, path, options) {
    return parseBody(await this.request(method, path, options));
  }

  /**
   * Send an API request. Every retry has the same body and idempotency key, and a new signature.
   *
   * @param {string} method
   * @param {string} path
   * @param {RequestOptions} [options]
   * @returns {Promise<HttpResponse>} The successful response.
   * @throws {RestanteError} The error of the last attempt.
   */
  async request(method, path, options = {}) {
    this.requireCredentials();
    const ownHeaders = options.headers && (await encodeHeaders(options.headers));
    const request = this.#buildRequest(method, path, { ...options, headers: ownHeaders });
    const scope = this.requestsScopes ? (options.scope ?? null) : null;
    const backOff = this.#createBackoff();
    let rejectedToken = null;
    let signatureRetries = 0;
    let probePassed = false;
    let wasReplayed = false;
    for (;;) {
      const startedAt = this.clock.now();
      const token = await this.tokens.get(this, scope, rejectedToken);
      const signature = await this.signer.sign(this, token, request);
      const headers = { ...request.headers, authorization: `Bearer ${token.value}`, ...signature?.headers };
      const { response, networkError } = await this.#send({ ...request, headers });
      this.server.version = response?.headers.get("restante-version") ?? this.server.version;
      if (response && isSuccess(response, options)) return response;

      const error = networkError ?? errorFromResponse(response);
      if (error instanceof errors.InsufficientScope && error.requiredScope) throw this.#explainMissingScope(error);
      if (error instanceof errors.Unauthenticated) {
        wasReplayed ||= error.slug === "signature-nonce-replayed";
        if (this.#isStale(startedAt)) continue;
        if (rejectedToken === null && !error.slug.startsWith("signature-")) {
          rejectedToken = token.value;
          continue;
        }
        if (error.slug === "signature-missing" && !token.signingKey) throw missingKeyError(error);
        if (signatureRetries < MAX_SIGNATURE_RETRIES && this.signer.recover(error, signature)) {
          signatureRetries += 1;
          continue;
        }
      }
      // A proxy's 413 means a size limit only if it recurs right after a small request got through.
      const isProxy413 = options.probeOn413 && error instanceof errors.IntermediaryError && error.status === 413;
      const size = isProxy413 ? jsonSize(options.body) : 0;
      if (size > SMALL_BODY_BYTES && probePassed) throw proxyLimitError(size);
      probePassed = size > SMALL_BODY_BYTES && (await this.#probeServer());
      if (!probePassed) await backOff(error, wasReplayed);
    }
  }

  /** Replace the server's advice, which is for callers who request their own tokens. */
  #explainMissingScope({ problem, requiredScope: scope }) {
    const kind = this.isAgent ? "agent" : "service";
    let remedy = `Name a project in which this ${kind} has that permission, or ask an administrator to run \`restante ${kind} grant ${this.credentials.principalId} ${scope}\`.`;
    if (this.credentials.scope !== null) {
      remedy = "Add it to the client's scope option, or ask an administrator to grant it.";
    }
    return new errors.InsufficientScope({ ...problem, detail: `The token lacks the scope ${scope}. ${remedy}` });
  }

  /** Return whether an attempt is so old that its rejection says nothing about the next one. */
  #isStale(startedAt) {
    return this.clock.now() - startedAt > STALE_ATTEMPT_SECONDS;
  }

  /** Send a token request with retries. `toError` converts an unsuccessful response. */
  async requestToken(request, toError) {
    const backOff = this.#createBackoff();
    for (;;) {
      const { response, networkError } = await this.#send({
        method: "POST",
        timeoutSeconds: this.timeout,
        ...request,
      });
      if (response && isJsonSuccess(response, "access_token")) return response;
      await backOff(networkError ?? toError(response));
    }
  }

  async #send(request) {
    try {
      return { response: await send(this, request) };
    } catch (error) {
      if (error instanceof errors.Unreachable) return { networkError: error };
      throw error;
    }
  }

  /** Return a function that waits before the next attempt of one request, or throws its argument if there is none. */
  #createBackoff() {
    let attempt = 0;
    let waitedSeconds = 0;
    let mayHaveSucceeded = false;
    return async (error, wasReplayed = false) => {
      attempt += 1;
      const delay = requestRetryDelay(this.maxRetries, attempt, error, { waitedSeconds, random: this.random });
      if (delay === null) {
        if (error instanceof errors.ApiError) error.retried = mayHaveSucceeded || wasReplayed;
        throw error;
      }
      mayHaveSucceeded ||= mayHaveTakenEffect(error);
      waitedSeconds += delay;
      await this.clock.sleep(delay);
    };
  }

  /** Return whether a small request reaches the server. An empty settle request has no effect. */
  async #probeServer() {
    try {
      await this.with({ maxRetries: 0 }).request("POST", `${this.agentPath}/inbox/settle`, {
        body: {},
        expects: "results",
      });
    } catch (error) {
      if (errors.isTransientError(error)) return false;
      if (!(error instanceof errors.ApiError)) throw error; // An ApiError comes from the server, so it was reached.
    }
    return true;
  }

  /**
   * @param {string} method
   * @param {string} path
   * @param {RequestOptions} options
   */
  #buildRequest(method, path, { query, body, headers: extraHeaders, stream, signal = this.signal }) {
    const fields = toFields(query);
    const waitSeconds = Number((body ?? fields).wait_seconds ?? 0); // A long poll adds to the timeout.
    if (Number.isNaN(waitSeconds)) checkRange("waitSeconds", (body ?? fields).wait_seconds, 0);
    const search = new URLSearchParams(fields).toString(); // Arrays become comma-separated values.
    const url = this.baseUrl + path + (search && `${path.includes("?") ? "&" : "?"}${search}`);
    const json = body === undefined ? undefined : encodeBody(body);
    const ownTrace = typeof this.traceparent === "function" ? this.traceparent() : this.traceparent;
    const headers = omitNulls({
      accept: "application/json",
      ...extraHeaders,
      "user-agent": platform.userAgent,
      "content-type": json && "application/json",
      traceparent: [ownTrace, this.delivery?.traceparent].find(isTraceparent),
    });
    return { method, url, headers, body: json, timeoutSeconds: this.timeout + waitSeconds, stream, signal };
  }
}

/** Return a request's body as JSON, or throw a TypeError. The body of a callback contains its secret. */
function encodeBody(body) {
  try {
    return stringifyJson(toJsonValue(body, "body", MAX_DEPTH + ENVELOPE_DEPTH));
  } catch (error) {
    throw error instanceof TypeError ? hideLocals(error) : error;
  }
}

/**
 * @param {HttpResponse} response
 * @param {RequestOptions} options
 */
function isSuccess(response, { stream, expects, headers = {} }) {
  if (stream) return response.stream !== null;
  return isJsonSuccess(response, expects) || (response.status === 304 && "if-none-match" in headers);
}

function missingKeyError({ problem }) {
  const detail =
    "This tenant requires signed write requests, but the access token came without its key. A token function must " +
    "return the whole token response, including signing_key_id and signing_key.";
  return new errors.Unauthenticated({ ...problem, detail });
}

/** @param {SdkError} error */
function mayHaveTakenEffect(error) {
  if (error instanceof errors.Unreachable) return error.mayHaveHappened;
  return !(error instanceof errors.Overloaded || error instanceof errors.RateLimited);
}

/**
 * Return the URL and the credentials from the options or the environment, and the names of those that are missing.
 * @param {ClientOptions} options
 */
function readConnection(options) {
  const settings = { ...options };
  const required = options.token ? ["baseUrl"] : Object.keys(VARIABLES);
  for (const name of required) settings[name] ??= platform.environment()[VARIABLES[name]];
  const missingSettings = required.filter((name) => !settings[name]);
  const { baseUrl, clientId, clientSecret } = settings;
  // Later errors would quote it.
  if (String(clientId).startsWith("rst_")) {
    throw new errors.ConfigurationError(
      "The client ID (RESTANTE_CLIENT_ID) is a client secret. An ID starts with agt_ or svc_.",
    );
  }
  return { baseUrl: baseUrl ? parseBaseUrl(baseUrl) : null, clientId, clientSecret, missingSettings };
}

function missingSettingsError(names) {
  const variables = names.map((name) => VARIABLES[name]).join(", ");
  return new errors.ConfigurationError(
    `Set ${variables} in the environment before you create the client, or pass { ${names.join(", ")} }. ` +
      "The JavaScript SDK cannot use `restante-agent login`. Get a secret from the agent's Credentials tab in the " +
      "console, or from `restante agent create`. For the demo server, run `source instance/demo-agent.env`.",
  );
}

/**
 * @param {string} baseUrl
 * @param {ClientOptions} options
 */
function createFetch(baseUrl, options) {
  const fetch = options.fetch ?? platform.createFetch(baseUrl, options);
  return addHeaders(fetch, baseUrl, platform.environment().RESTANTE_HEADERS);
}

/** Check the options of withOptions(), and return those that are defined. */
export function checkOverrides(options = {}) {
  checkNames("withOptions", ["timeout", "maxRetries", "traceparent", "causedBy"], options);
  const { timeout, maxRetries = 0, traceparent, causedBy } = options;
  if (timeout !== undefined) checkRange("timeout, in seconds,", timeout, 0.001, MAX_TIMEOUT_SECONDS);
  if (isObject(maxRetries)) checkNames("maxRetries", Object.keys(DEFAULT_RETRY), maxRetries);
  else checkRange("maxRetries", maxRetries, 0);
  if (causedBy != null && typeof causedBy !== "string" && !causedBy.event) {
    throw new errors.ConfigurationError("causedBy must be a handler's delivery, an event ID or null.");
  }
  if (traceparent != null && typeof traceparent !== "function" && !isTraceparent(traceparent)) {
    throw new errors.ConfigurationError(
      `${JSON.stringify(traceparent)} is not a traceparent. Use the form 00-<32 hex digits>-<16 hex digits>-01.`,
    );
  }
  return omitUndefined(options);
}

/** Return the origin of the server's URL. Plain HTTP is allowed only on loopback, because requests carry secrets. */
function parseBaseUrl(text) {
  if (String(text).includes("@")) {
    throw new errors.ConfigurationError("The server URL must not contain a user name or a password.");
  }
  let url;
  try {
    url = new URL(text);
  } catch {
    throw new errors.ConfigurationError(`${JSON.stringify(text)} is not a URL. Use the form https://inbox.example.`);
  }
  if (!["http:", "https:"].includes(url.protocol) || url.pathname !== "/" || url.search || url.hash) {
    throw new errors.ConfigurationError(
      `The server URL must be an HTTP(S) origin without a path, but it is ${url.href}.`,
    );
  }
  // Some resolvers send names under localhost to DNS, which may return any address.
  const isLocal = isLoopback(url.hostname) && !url.hostname.includes(".localhost");
  if (url.protocol === "http:" && !isLocal) {
    throw new errors.ConfigurationError(
      `${url.href} must use https. Plain http is allowed only for localhost. ` +
        "For a private network, see docs/how-to/customize-a-deployment.md#run-a-server-at-home.",
    );
  }
  return url.origin;
}
