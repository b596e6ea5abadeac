/** The entry point of restante-agent/testing. testing.d.ts documents it. */
import { isObject, jsonSize, MAX_DEPTH, toJsonValue } from "./lib/encoding.js";
import { ConfigurationError, PayloadTooLarge } from "./lib/errors.js";
import { escapeLog, HANDLER_OPTIONS } from "./lib/handler_options.js";
import { parseJson, stringifyJson } from "./lib/json.js";
import { Delivery } from "./lib/leases.js";
import { checkNames, omitUndefined, toSnakeCase } from "./lib/options.js";
import { toMessage, toQuestion } from "./lib/publication.js";
import { Ask, operationOf } from "./lib/settle.js";
import { systemClock } from "./lib/timing.js";

const LEASE_SECONDS = 60;
const DECISIONS = ["accept", "edit", "respond", "decline"];
const STOP_REASONS = ["lease_lost", "lease_expired", "access_denied", "cancel_requested", "shutdown", "timeout"];
const PERSON = { id: `opr_${"0".repeat(32)}`, email: "person@example.com" };
const PRODUCER = { kind: "service", id: `svc_${"0".repeat(32)}`, name: "test-producer", signed: false };
const DEFAULT_LIMIT_BYTES = 256 * 1024;
/** The steps stay in `delivery.event.steps`, within the server's default limit. */
const STEP_STORE = {
  log: escapeLog(HANDLER_OPTIONS.log),
  prepare: async () => {},
  async save({ event }, { result }) {
    const sizes = [...Object.values(event.steps ?? {}), result].map((value) => jsonSize(value));
    if (sizes.reduce((sum, size) => sum + size) <= DEFAULT_LIMIT_BYTES) return true;
    const fields = { pointer: "/step/result", limit_bytes: DEFAULT_LIMIT_BYTES };
    throw new PayloadTooLarge(/** @type {any} */ ({ status: 413, slug: "payload-too-large", fields }));
  },
};

export function makeDelivery(payload = {}, options = {}) {
  const { question, stop_reason: stopReason, ...fields } = renameFields("The second argument", options);
  const event = override("The event", buildEvent(payload), fields);
  event.producer = override("producer", PRODUCER, event.producer);
  if (event.steps != null && !isObject(event.steps)) {
    throw new ConfigurationError('steps must be an object of results by name, such as { draft: "Hello" }.');
  }
  if (event.answer != null) event.answer = buildAnswer(event.answer, question ?? {});
  else if (question != null) throw new ConfigurationError('question needs an answer, such as answer: "accept".');
  event.claim_generation ??= event.attempts + (event.answer ? 1 : 0); // Asking ends a lease without using an attempt.
  if (event.ordering_key !== null) {
    event.ordering_sequence ??= 1;
    event.fence ??= event.claim_generation;
  }
  const received = parseJson(stringifyJson(toJsonValue(event, "event", MAX_DEPTH + 2)));
  const delivery = new Delivery(received, systemClock);
  delivery.stepStore = STEP_STORE;
  delivery.leaseDeadline = systemClock.now() + event.lease_remaining_ms / 1000;
  if (stopReason != null) delivery.stop(checkChoice("stopReason", stopReason, STOP_REASONS));
  return delivery;
}

/** Return every field of a claimed event. The server leaves out those that are undefined here. */
function buildEvent(payload) {
  const now = Date.now();
  return {
    event_id: createEventId(),
    sequence_number: 1,
    project: "main",
    type: toMessage({ payload }).type ?? payload.type,
    payload,
    producer: PRODUCER,
    status: "claimed",
    priority: 0,
    hops: 0,
    attempts: 1,
    max_attempts: 5,
    redriven: false,
    created_at: new Date(now),
    available_at: new Date(now),
    claim_expires_at: new Date(now + LEASE_SECONDS * 1000),
    lease_remaining_ms: LEASE_SECONDS * 1000,
    claim_generation: null,
    not_before: null,
    expires_at: null,
    correlation_id: null,
    causation_id: null,
    reply_to: null,
    corrects: null,
    traceparent: null,
    ordering_key: null,
    ordering_sequence: null,
    fence: null,
    progress: null,
    title: undefined,
    schedule: undefined,
    ordering_gap: undefined,
    answer: undefined,
    steps: undefined,
  };
}

function buildAnswer(answer, question) {
  const asked = readQuestion(question);
  const fields = typeof answer === "string" ? { decision: answer } : renameFields("answer", answer);
  const defaults = {
    event_id: createEventId(),
    type: asked.type ?? asked.payload.type,
    status: "completed",
    result: null,
    answered_by: null,
    question: asked.payload,
    redriven: false,
  };
  return override("answer", defaults, "decision" in fields ? expandDecision(fields, asked.payload) : fields);
}

function readQuestion(question) {
  if (question instanceof Ask) return question.ask;
  if (isObject(question) && !operationOf(question) && !(question instanceof Promise))
    return toQuestion({ payload: question });
  throw new ConfigurationError("question must be the handler's Ask, or its payload. Await an async handler.");
}

/** Return the fields of an answer that the console sets for a person's decision. */
function expandDecision(answer, { proposal = null }) {
  const { decision, value = decision === "accept" ? proposal : null, ...fields } = answer;
  checkChoice("The answer's decision", decision, DECISIONS);
  return { result: { decision, value }, answered_by: PERSON, ...fields };
}

/** Return the fields with their names in snake case. Their values are the application's data, and stay as they are. */
function renameFields(name, fields) {
  if (!isObject(fields)) throw new ConfigurationError(`${name} must be an object, but its type is ${typeof fields}.`);
  return Object.fromEntries(Object.entries(omitUndefined(fields)).map(([key, value]) => [toSnakeCase(key), value]));
}

/** Return `defaults` with `fields` applied. Throws for a field that `defaults` lacks. */
const override = (name, defaults, fields) => ({ ...defaults, ...checkNames(name, Object.keys(defaults), fields) });

function checkChoice(name, value, choices) {
  if (choices.includes(value)) return value;
  throw new ConfigurationError(`${name} is ${stringifyJson(value)}. Use one of: ${choices.join(", ")}.`);
}

/** Return a new ID without WebCrypto, which Node.js 18 and some test runners do not provide. */
const createEventId = () =>
  `evt_${Array.from({ length: 32 }, () => Math.floor(Math.random() * 16).toString(16)).join("")}`;
