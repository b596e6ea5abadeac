/** Running a handler for each event that the server posts to a callback. callbacks.d.ts documents the public API. */
import { Client } from "./client.js";
import * as errors from "./errors.js";
import { checkHandler, escapeLog, HANDLER_OPTIONS } from "./handler_options.js";
import { Delivery } from "./job/delivery.js";
import { HandlerRun } from "./job/handler_run.js";
import * as outcomes from "./job/outcomes.js";
import { stringifyJson } from "./json.js";
import { checkNames, omitUndefined, toFields } from "./options.js";
import { FIRST_WAIT_SECONDS } from "./outage.js";
import { isTemporary, settleOnce } from "./settle.js";
import { sendAlone } from "./step_batches.js";
import { sendSteps } from "./step_store.js";
import { retryDelay, systemClock } from "./timing.js";
import { TimestampError, VerificationError, Verifier } from "./verifier.js";

/**
 * @import { ReceiverOptions } from "../callbacks.js"
 * @import { Handler, Log, Outcome, SdkError, Settlement, StepGroup, StepStore } from "./types.js"
 */

const OPTIONS = ["secrets", "client", "jwks", "origin", ...Object.keys(HANDLER_OPTIONS)];
/** The payload, the steps with the answers, the latest question and its answer can each have 8 MiB or a little more. */
const MAX_BODY_BYTES = 40 * 1024 * 1024;
const DEFAULT_TIMEOUT_SECONDS = 60;
/** How much earlier a very late handler stops, so that the server still waits for the explanation. */
const RESPONSE_SECONDS = 2;
const API_ATTEMPTS = 3;
const ORIGIN = /^https?:\/\/[^/?]*/;
const OUTCOME_HEADER = "restante-outcome";
const JSON_HEADERS = { "content-type": "application/json" };
const STATUSES = { ack: 200, release: 409, reject: 422 };
const BODY_WAS_PARSED =
  "The framework has already parsed the body, but the signature covers its exact bytes. Turn off body parsing for this " +
  "route, or keep the bytes in request.rawBody. In Express, add the route before express.json().";
const BODY_WAS_USED =
  "The request's body has already been read. Call the receiver before any middleware that reads it, or let that " +
  "middleware read request.clone().";
const LATE =
  "The handler did not start, because the request is past its deadline or dated in the future. Either the receiver " +
  "has too few threads for the callback's max_in_flight, or its clock is wrong.";
const NEEDS_CREDENTIALS =
  "needs the credentials of the callback's agent. Set RESTANTE_URL, RESTANTE_CLIENT_ID and RESTANTE_CLIENT_SECRET " +
  "for the receiver, or pass { client } to Receiver.";
const NOT_AN_EVENT =
  "Receiver handles events, but this request is a notification. Register the callback with the mode deliver, or use Verifier.";

/** A callback's endpoint. Its private methods return a response as {status, headers, body}. */
export class Receiver {
  #handler;
  /** @type {ReceiverOptions} */
  #options;
  #verifier;
  #client;
  #log;

  /**
   * @param {Handler} handler
   * @param {ReceiverOptions} [options]
   */
  constructor(handler, options = {}) {
    this.#options = { ...HANDLER_OPTIONS, ...omitUndefined(checkNames("Receiver", OPTIONS, options)) };
    checkHandler(handler, this.#options);
    const { secrets, jwks, client, log } = this.#options;
    if (client && !client.core)
      throw new errors.ConfigurationError("client is not a Client. Pass new Client(), or omit it.");
    this.#handler = handler;
    this.#verifier = new Verifier({ secrets, jwks });
    this.#client = client;
    this.#log = escapeLog(log);
  }

  // These two are fields, so that they can be passed to a server without bind().
  fetch = async (request) => {
    const { method, url, headers } = request;
    const { body, ...init } = await this.#respond(method, url, Object.fromEntries(headers), readFetchChunks(request));
    return new Response(body, init);
  };

  handleNode = async (request, response) => {
    // Express shortens `url` in a router. The signature does not cover the scheme.
    const url = replaceOrigin(request.originalUrl ?? request.url, `https://${request.headers.host}`);
    const {
      status,
      headers = {},
      body,
    } = await this.#respond(request.method, url, request.headers, readNodeChunks(request));
    response.writeHead(status, headers);
    response.end(body);
  };

  async #respond(method, url, headers, chunks) {
    const receivedAt = systemClock.now();
    const { origin } = this.#options;
    let received;
    try {
      const body = await readBody(chunks);
      if (body === null) return this.#refuse(413, "The body is too large.");
      received = await this.#verifier.verify(method, origin ? replaceOrigin(url, origin) : url, headers, body);
    } catch (error) {
      if (error instanceof TimestampError) return this.#reportOutage(LATE);
      if (error instanceof VerificationError) return this.#refuse(401, error.message);
      // A framework's error page would show the error to the caller.
      this.#log.error(`A request to the callback could not be verified: ${error}`);
      return { status: 503, headers: { [OUTCOME_HEADER]: "outage" } };
    }
    if (received.kind === "challenge") return { status: 200, headers: JSON_HEADERS, body: received.response };
    if (!("claim_generation" in received.body)) {
      this.#log.error(NOT_AN_EVENT);
      return { status: 501, headers: { "content-type": "text/plain" }, body: NOT_AN_EVENT };
    }
    const limit = computeTimeLimit(headers, receivedAt);
    if (limit.seconds <= 0) return this.#reportOutage(LATE);
    const delivery = new Delivery(received.body, systemClock);
    delivery.agentId = this.#options.client?.agentId ?? null;
    delivery.leaseDeadline = systemClock.now() + limit.seconds; // The server renews the lease until then.
    const outcome = await this.#callHandler(delivery, limit.message);
    if (outcome === null) return { ...(limit.failure && this.#buildResponse(delivery, limit.failure)), status: 504 };
    if (!this.#options.sendTraces) delete outcomes.leaseOutcome(outcome).error?.trace;
    const remaining = outcomes.needsMoreScopes(outcome) ? await this.#settleThroughApi(delivery, outcome) : outcome;
    return remaining === null ? { status: 202 } : this.#buildResponse(delivery, remaining);
  }

  #getClient() {
    this.#client ??= new Client();
    return this.#client;
  }

  /** Log why a request is refused, and return a response that does not reveal the reason. */
  #refuse(status, reason) {
    this.#log.warn(`Refused a request to the callback: ${reason}`);
    return { status };
  }

  /** Log why no handler can run, and return a response that uses no attempt of the event. */
  #reportOutage(reason) {
    this.#log.warn(`Reporting an outage reason=${reason}`);
    const headers = { ...JSON_HEADERS, [OUTCOME_HEADER]: "outage" };
    return { status: 503, headers, body: stringifyJson({ outage: { reason } }) };
  }

  /**
   * Return the handler's outcome, or null if it has stopped.
   * @param {Delivery} delivery
   * @param {string} stopMessage
   * @returns {Promise<Outcome | null>}
   */
  async #callHandler(delivery, stopMessage) {
    const timer = setTimeout(() => {
      this.#log.warn(`${stopMessage} event_id=${delivery.event.event_id}`);
      delivery.stop("timeout");
    }, delivery.leaseRemainingMs);
    const store = new CallbackStepStore(() => this.#getClient(), this.#log, delivery.leaseRemainingMs / 2);
    delivery.handlerRun = new HandlerRun(delivery, store);
    try {
      return (await delivery.handlerRun.execute(this.#handler, this.#options.outageErrors)).outcome;
    } finally {
      clearTimeout(timer);
    }
  }

  /**
   * Send a question or a Turn. Return null if the lease has ended, or else the outcome to respond with.
   * @param {Delivery} delivery
   * @param {Outcome} outcome
   */
  async #settleThroughApi(delivery, outcome) {
    const name = outcome instanceof outcomes.Turn ? "Turn" : "question";
    const { event, generation, unsentProgress: progress } = delivery;
    const settlement = outcomes.leaseOutcome(outcome);
    if (settlement.outage) settlement.delaySeconds ??= FIRST_WAIT_SECONDS; // A turn does not slow the callback.
    try {
      const client = limitWaits(this.#getClient(), delivery);
      if (progress !== null) await client.renew(event.event_id, generation, { progress });
      await settleOnce(client, delivery, outcome, this.#log);
      return null;
    } catch (error) {
      if (isTemporary(error) || !(error instanceof errors.RestanteError)) {
        return outcomes.buildOutageRelease(
          `The receiver could not send the handler's ${name}: ${error}`,
          error?.retryAfterSeconds,
        );
      }
      // Members can read an outage, so only the log has the details.
      this.#log.warn(`Settling failed event_id=${event.event_id} error=${error.message}`);
      if (hasLeaseEnded(error)) return null;
      return outcomes.buildOutageRelease(`The handler's ${name} ${NEEDS_CREDENTIALS}`);
    }
  }

  /**
   * Return the response that settles an event. Its body has the fields of a settle request.
   * @param {Delivery} delivery
   * @param {Settlement} outcome
   */
  #buildResponse({ event, run, unsentProgress: progress }, outcome) {
    const operation = outcomes.operationOf(outcome);
    const fields = toFields({ ...outcome, run, progress });
    const headers = { ...JSON_HEADERS, [OUTCOME_HEADER]: outcome.outage ? "outage" : operation };
    if (!outcome.outage)
      return { status: outcome.error ? 422 : STATUSES[operation], headers, body: stringifyJson(fields) };
    this.#log.warn(`Reporting an outage event_id=${event.event_id} reason=${outcome.outage.reason}`);
    const { delay_seconds: seconds, ...others } = fields;
    if (seconds) headers["retry-after"] = String(Math.ceil(seconds));
    return { status: 503, headers, body: stringifyJson(others) };
  }
}

/**
 * Saves the steps of one request to a receiver. A problem with the credentials or the API is an outage.
 * @implements {StepStore}
 */
class CallbackStepStore {
  clock = systemClock;
  #getClient;
  #handBackMs;
  #accessCheck = null;

  /**
   * @param {() => any} getClient
   * @param {Log} log
   * @param {number} handBackMs With less time left, a job that has made progress continues in a new request.
   */
  constructor(getClient, log, handBackMs) {
    this.#getClient = getClient;
    this.log = log;
    this.#handBackMs = handBackMs;
  }

  /** @param {Delivery} delivery */
  async prepare(delivery) {
    this.#accessCheck ??= this.#checkAccess(delivery).catch((error) => Promise.reject(this.#toOutage(delivery, error)));
    await this.#accessCheck;
    const { leaseRemainingMs, handlerRun } = delivery;
    // A blocked event loop delays the timer.
    if (leaseRemainingMs === 0) delivery.stop("timeout");
    else if ((handlerRun.steps.hasSaved || handlerRun.failures.hasNew) && leaseRemainingMs <= this.#handBackMs) {
      throw new outcomes.Release({ delaySeconds: 0 });
    }
  }

  /**
   * @param {Delivery} delivery
   * @param {StepGroup} group
   */
  async save(delivery, group) {
    while (!delivery.handlerRun.isClosed) {
      const client = limitWaits(this.#getClient(), delivery);
      try {
        return await sendSteps((save) => sendAlone(client, save), delivery, group);
      } catch (error) {
        if (errors.isContentError(error)) throw error;
        if (error instanceof errors.StaleClaim) {
          delivery.stop("lease_lost");
          break;
        }
        const delay = retryDelay(client.core.random, error.retryAfterSeconds || null, 0.1, 1);
        const hasTime = delivery.leaseRemainingMs / 1000 > delay + API_ATTEMPTS + RESPONSE_SECONDS;
        if (!hasTime || !errors.isTransientError(error)) throw this.#toOutage(delivery, error);
        await client.core.clock.sleep(delay);
      }
    }
    return false;
  }

  /** @param {Delivery} delivery */
  getGraceSeconds(delivery) {
    return delivery.leaseRemainingMs / 2000; // The response must not be late.
  }

  /**
   * @param {Delivery} delivery
   * @param {Promise<unknown>} finished
   * @param {number} seconds
   */
  async waitForSteps(delivery, finished, seconds) {
    const controller = new AbortController();
    finished.then(() => controller.abort());
    await systemClock.sleep(Math.min(seconds, delivery.leaseRemainingMs / 1000), controller.signal);
  }

  /**
   * Throw unless the client could save a step. The request changes nothing, because no lease has generation 0. The
   * server answers it with StaleClaim only for the event's own agent.
   * @param {Delivery} delivery
   */
  async #checkAccess(delivery) {
    const client = limitWaits(this.#getClient(), delivery);
    try {
      await client.renew(delivery.event.event_id, 0, { step: { name: "check", result: null } });
    } catch (error) {
      if (!(error instanceof errors.StaleClaim)) throw error;
      if (error.reason !== "never_claimed" || error.currentGeneration > delivery.generation)
        delivery.stop("lease_lost");
    }
  }

  /**
   * @param {Delivery} delivery
   * @param {SdkError} error
   */
  #toOutage(delivery, error) {
    if (errors.isTransientError(error)) {
      return new outcomes.Outage(`The receiver could not reach the API for a step: ${error}`, error.retryAfterSeconds);
    }
    // Members can read an outage, so only the log has the details.
    this.log.warn(`Steps cannot be saved event_id=${delivery.event.event_id} error=${error.message}`);
    return new outcomes.Outage(`The handler called step(), which ${NEEDS_CREDENTIALS}`);
  }
}

/**
 * Return a client that gives up in time to report an outage. A timeout of the callback could use an attempt.
 * @param {ReceiverOptions["client"]} client
 * @param {Delivery} delivery
 */
function limitWaits(client, delivery) {
  const shareSeconds = delivery.leaseRemainingMs / 1000 / (API_ATTEMPTS + 2);
  const timeout = Math.min(client.core.timeout, Math.max(shareSeconds, 1));
  return client.withOptions({ timeout, maxRetries: { attempts: API_ATTEMPTS, budgetSeconds: shareSeconds } });
}

/**
 * Return whether the claim is stale. With another agent's credentials, it is not found.
 * @param {SdkError} error
 */
const hasLeaseEnded = (error) =>
  error instanceof errors.StaleClaim || error.failures?.some(({ problem }) => problem?.type?.endsWith("stale-claim"));

/**
 * Return the seconds that the handler of a verified request has, and the message to log if it is stopped.
 * With less than half of the timeout, also return the failure to report then.
 */
function computeTimeLimit({ "restante-timeout": text, "webhook-timestamp": timestamp }, receivedAt) {
  const timeout = /^[0-9]{1,3}$/.test(text) ? Number(text) : DEFAULT_TIMEOUT_SECONDS;
  // The timestamp is rounded down to a second. A clock that is behind must not add time.
  const age = Date.now() / 1000 - (Number(timestamp) + 1);
  const late = Math.max(age, systemClock.now() - receivedAt);
  const left = timeout - late;
  if (late <= left) {
    const message =
      `The handler reached the callback's timeout. It had ${Math.round(left)} seconds. Increase timeoutSeconds. ` +
      "If that is already longer, the receiver is overloaded or has a wrong clock.";
    return { seconds: left, message };
  }
  const seconds = left - Math.min(RESPONSE_SECONDS, left / 2);
  const message =
    `The handler was stopped after ${Math.round(seconds)} of its ${timeout} seconds, because the request was about ` +
    `${Math.round(late)} seconds late. Either the clock of the receiver or of the server's database is wrong, or the ` +
    "request waited for a busy receiver or a cold start.";
  return { seconds, message, failure: outcomes.failAttempt("callback_late", message, "unknown") };
}

/** Return `origin` with the path and the query of `url`, which may be relative. */
const replaceOrigin = (url, origin) => origin.replace(/\/$/, "") + url.replace(ORIGIN, "");

/**
 * Yield the raw body of a request of the Fetch API.
 * @param {Request} request
 */
async function* readFetchChunks(request) {
  if (request.bodyUsed) throw new errors.ConfigurationError(BODY_WAS_USED);
  yield* request.body ?? [];
}

/** Yield the raw body of a Node.js request. A platform that has read it already keeps it in `rawBody` or `body`. */
async function* readNodeChunks(request) {
  const kept = request.rawBody ?? request.body;
  if (typeof kept === "string" || ArrayBuffer.isView(kept)) yield kept;
  else if (!request.readableEnded) yield* request;
  else throw new errors.ConfigurationError(BODY_WAS_PARSED);
}

/** Return the bytes of a request body, or null if it is too large. */
async function readBody(chunks) {
  const parts = [];
  let size = 0;
  for await (const chunk of chunks) {
    size += chunk.length;
    if (size > MAX_BODY_BYTES) return null;
    parts.push(chunk);
  }
  return new Uint8Array(await new Blob(parts).arrayBuffer());
}
