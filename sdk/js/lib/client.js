/** The API client and its main calls. resources.js has the others, and types/client.d.ts documents them all. */
import { ask, waitForResult } from "./ask.js";
import { ClientCore, checkOverrides } from "./core.js";
import { isObject, randomId } from "./encoding.js";
import { ConfigurationError, StaleClaim } from "./errors.js";
import { parseBody } from "./http.js";
import { readLeaseArguments, toBatchFields, toProgress } from "./lease_arguments.js";
import { checkRange, toFields } from "./options.js";
import { addEventFields, toMessage, toRelease } from "./publication.js";
import {
  asList,
  isReplayed,
  joinScopes,
  parseResults,
  publishScope,
  segment,
  withCause,
  withQuestions,
} from "./requests.js";
import * as resources from "./resources.js";
import { NotificationStream } from "./stream.js";

/** @import { JsonObject, RequestOptions } from "./types.js" */

export class Client {
  constructor(options = {}) {
    this.core = options instanceof ClientCore ? options : ClientCore.fromOptions(options);
    this.agentId = this.core.agentId;
    this.agents = resources.agents(this.core);
    this.assignments = resources.assignments(this.core);
    this.callbacks = resources.callbacks(this.core);
    this.events = resources.events(this.core);
    this.inbox = resources.inbox(this.core);
    this.leases = resources.leases(this.core, this);
    this.memory = resources.memory(this.core);
    this.receipts = resources.receipts(this.core);
    this.rooms = resources.rooms(this.core);
    this.schedules = resources.schedules(this.core);
  }

  withOptions(options) {
    return new Client(this.core.with(checkOverrides(options)));
  }

  get serverVersion() {
    return this.core.server.version;
  }

  forgetTokens() {
    this.core.tokens.clear();
  }

  async close() {
    this.forgetTokens();
  }

  async publish(first, second, third) {
    if (Array.isArray(first) && first.some(isObject)) {
      throw new ConfigurationError("publish takes one publication. Pass an array of them to publishMany.");
    }
    const { idempotency_key: key, ...fields } = toFields(isObject(first) ? second : third);
    const publication = isObject(first) ? { ...first, ...fields } : { ...fields, to: first, payload: second };
    return sendPublish(this.core, toMessage(publication), key);
  }

  async publishMany(publications, options) {
    if (!Array.isArray(publications)) throw new ConfigurationError("publishMany takes an array of publications.");
    const { idempotency_key: key, ...shared } = toFields(options);
    return sendPublish(
      this.core,
      publications.map((item) => toMessage({ ...item, ...shared })),
      key,
    );
  }

  async ask(to, payload, options) {
    return ask(this, to, payload, options);
  }

  async waitForResult(eventId, options) {
    segment(eventId, "event_id");
    return waitForResult(this, eventId, options);
  }

  /** @param {{signal?: AbortSignal, silenceSeconds?: number}} [options] */
  async subscribe({ signal, silenceSeconds = 75, ...query } = {}) {
    checkRange("silenceSeconds", silenceSeconds, 0);
    const core = this.core.with({ timeout: silenceSeconds });
    const { stream } = await core.request("GET", `${core.agentPath}/subscribe`, {
      query,
      headers: { accept: "text/event-stream" },
      stream: true,
      signal,
    });
    return new NotificationStream(stream, { clock: core.clock, silenceSeconds });
  }

  async claim(options) {
    /** @type {JsonObject} */
    const body = { limit: 10, claim_id: randomId(), ...toBatchFields(options) };
    const path = `${this.core.agentPath}/inbox/claim`;
    const response = await this.core.request("POST", path, { ...withQuestions(body), expects: "events" });
    const claim = parseBody(response);
    if (claim.results) claim.results = parseResults(claim.results);
    // A long poll claims just before it responds. The end of the wait bounds that instant, because the response may be
    // read much later, after a suspend.
    claim.sent_at = Math.min(response.receivedAt, response.sentAt + (body.wait_seconds ?? 0));
    return asList(claim, "events");
  }

  async renew(...args) {
    const fields = readLeaseArguments("renew", args);
    fields.progress = toProgress(fields.progress);
    const options = { expects: "lease_remaining_ms", probeOn413: "step" in fields || "steps" in fields };
    const response = await sendLease(this.core, "renew", fields, options);
    return { ...parseBody(response), sent_at: response.sentAt };
  }

  async ack(...args) {
    const fields = readLeaseArguments("ack", args, ["result", "run"]);
    return parseBody(await sendLease(this.core, "ack", fields, { expects: "event_id", probeOn413: true }));
  }

  async release(...args) {
    const fields = toRelease(readLeaseArguments("release", args));
    const sent = sendLease(this.core, "release", fields);
    return sent.then(parseBody, recoverLostResponse(fields.event_id, "released", "pending"));
  }

  async reject(...args) {
    const fields = readLeaseArguments("reject", args);
    const sent = sendLease(this.core, "reject", fields);
    return sent.then(parseBody, recoverLostResponse(fields.event_id, "quarantined", "quarantined"));
  }
}

/**
 * @param {ClientCore} core
 * @param {string} operation
 * @param {JsonObject} fields
 * @param {RequestOptions} [options]
 */
function sendLease(core, operation, { event_id: eventId, ...body }, options = {}) {
  const path = `${core.agentPath}/inbox/${segment(eventId, "event_id")}/${operation}`;
  return core.request("POST", path, { body, expects: "status", ...options });
}

/**
 * Return an error handler that turns a retry's StaleClaim with `reason` into a response. Only the lease holder can
 * settle a generation, so an earlier attempt succeeded and its response was lost.
 */
const recoverLostResponse = (eventId, reason, status) => (error) => {
  if (error instanceof StaleClaim && error.retried && error.reason === reason)
    return { event_id: eventId, status, not_before: null };
  throw error;
};

/**
 * @param {ClientCore} core
 * @param {JsonObject} content
 * @param {string} idempotencyKey
 */
async function sendPublish(core, content, idempotencyKey) {
  const key = idempotencyKey ?? randomId();
  // The header's key compares the whole body. The field ignores `causation_id`, so the handlers of two events can still
  // publish the same message only once.
  const getsCause = core.causationId !== null && !Array.isArray(content) && content.causation_id == null;
  const usesField = getsCause && idempotencyKey != null && content.idempotency_key == null;
  const publications = withCause(core, usesField ? [{ ...content, idempotency_key: key }] : [content].flat());
  const response = await core.request("POST", "/api/v1/events", {
    body: Array.isArray(content) ? { events: publications } : publications[0],
    headers: { "idempotency-key": usesField ? randomId() : key },
    scope: joinScopes(publications.map(({ project }) => publishScope(project))),
    expects: "events",
  });
  const result = { ...parseBody(response), replayed: isReplayed(response), idempotency_key: key };
  return asList(addEventFields(result), "events");
}
