/** The entry point of restante-agent/testing. testing.d.ts documents it. */
import { isObject, jsonSize, MAX_DEPTH, toJsonValue } from "./lib/encoding.js";
import { ConfigurationError, PayloadTooLarge } from "./lib/errors.js";
import { checkFunction, escapeLog, HANDLER_OPTIONS } from "./lib/handler_options.js";
import { Delivery } from "./lib/job/delivery.js";
import { MAX_ROWS, PREFIX } from "./lib/job/failures.js";
import { HandlerRun } from "./lib/job/handler_run.js";
import { copyJson, stringifyJson } from "./lib/json.js";
import { checkNames, omitUndefined, toSnakeCase } from "./lib/options.js";
import { readPastEvent } from "./lib/past_events.js";
import { toMessage } from "./lib/publication.js";
import { systemClock } from "./lib/timing.js";

const LEASE_SECONDS = 60;
const DECISIONS = ["accept", "edit", "respond", "decline"];
const STOP_REASONS = ["lease_lost", "lease_expired", "access_denied", "cancel_requested", "shutdown", "timeout"];
const PERSON = { id: `opr_${"0".repeat(32)}`, email: "person@example.com" };
const PRODUCER = { kind: "service", id: `svc_${"0".repeat(32)}`, name: "test-producer", signed: false };
const LIMIT_BYTES = 8 * 1024 * 1024;
/** How long to wait for a step that may never end. */
const GRACE_SECONDS = 5;
/** A question must end its run even in a test that turns on fake timers. */
const [realSetTimeout, realClearTimeout] = [setTimeout, clearTimeout];
/** A test gets a handler's error as an exception instead. */
const NO_LOG = { info() {}, warn() {}, error() {} };

/**
 * @param {number} seconds
 * @param {AbortSignal} [signal]
 * @returns {Promise<any>}
 */
function sleep(seconds, signal) {
  return new Promise((resolve) => {
    const timer = realSetTimeout(resolve, signal?.aborted ? 0 : seconds * 1000);
    signal?.addEventListener("abort", () => resolve(realClearTimeout(timer)));
  });
}

/** Stands in for the server. The steps stay in `delivery.event.steps`. */
class TestStore {
  log = escapeLog(HANDLER_OPTIONS.log);
  clock = { ...systemClock, sleep };
  isTest = true;
  questions = new Map();
  #event;
  #bytes;

  constructor(event) {
    this.#event = event;
    this.ignoresAnswers = !event.steps;
    this.#bytes = Object.values(event.steps ?? {}).reduce((sum, result) => sum + jsonSize(result), 0);
  }

  async prepare() {}

  async save(_delivery, { steps }) {
    const bytes = steps.reduce((sum, { result }) => sum + jsonSize(result), this.#bytes);
    if (bytes <= LIMIT_BYTES && steps.every(({ name }) => name !== `${PREFIX}${MAX_ROWS + 1}`)) {
      this.#bytes = bytes;
      return true;
    }
    const fields = { pointer: "/step/result", limit_bytes: LIMIT_BYTES };
    throw new PayloadTooLarge(/** @type {any} */ ({ status: 413, slug: "payload-too-large", fields }));
  }

  getGraceSeconds() {
    return GRACE_SECONDS;
  }

  waitForSteps(_delivery, finished, seconds) {
    const controller = new AbortController();
    finished.then(() => controller.abort());
    return sleep(seconds, controller.signal);
  }

  /** Record a question, and complete its answer with the fields that depend on it. */
  onQuestion({ name, recipients: [to], payload, type = payload.type }) {
    this.questions.set(name, { to, payload });
    const { answers } = this.#event;
    if (!Object.hasOwn(answers ?? {}, name)) return;
    const answer = answers[name];
    Object.assign(answer, { type, to, question: payload, ...answer });
    if (answer.answered_by && answer.result?.decision === "accept") answer.result.value ??= payload.proposal ?? null;
  }
}

export function makeDelivery(payload = {}, options = {}) {
  const { stop_reason: stopReason, from_step: fromStep, ...fields } = renameFields("The second argument", options);
  const past = readPastEvent(payload, fromStep);
  const event = override("The event", { ...buildEvent(past ? past.payload : payload), ...past }, fields);
  for (const name of past ? ["steps", "answers"] : []) {
    event[name] = { ...past[name], ...checkObject(name, fields[name] ?? {}) };
  }
  event.producer = override("producer", PRODUCER, event.producer);
  if (event.steps != null && !isObject(event.steps)) {
    throw new ConfigurationError('steps must be an object of results by name, such as { draft: "Hello" }.');
  }
  if (event.answers != null) {
    const answers = Object.entries(checkObject("answers", event.answers));
    event.answers = Object.fromEntries(answers.map(([name, answer]) => [name, buildAnswer(answer)]));
    event.saved_generation ??= answers.length; // Asking ends a lease without using an attempt.
  }
  event.claim_generation ??= event.attempts + (event.saved_generation ?? 0);
  if (event.ordering_key !== null) {
    event.ordering_sequence ??= 1;
    event.fence ??= event.claim_generation;
  }
  const received = copyJson(toJsonValue(event, "event", MAX_DEPTH + 4));
  const delivery = new Delivery(received, systemClock);
  delivery.handlerRun = new HandlerRun(delivery, new TestStore(received));
  delivery.leaseDeadline = systemClock.now() + event.lease_remaining_ms / 1000;
  if (stopReason != null) delivery.stop(checkChoice("stopReason", stopReason, STOP_REASONS));
  return delivery;
}

export async function runHandler(handler, delivery) {
  checkFunction("handler", handler);
  const run = getRun(delivery);
  if (run.hasHandlerEnded) throw new ConfigurationError("This delivery has run already. Make a new one for each run.");
  const ending = await run.execute(handler, [], NO_LOG);
  if ("error" in ending) throw ending.error;
  return ending.result;
}

export const getQuestions = (delivery) => copyJson(Object.fromEntries(getRun(delivery).store.questions));

function getRun(delivery) {
  if (delivery?.handlerRun?.store instanceof TestStore) return delivery.handlerRun;
  throw new ConfigurationError("The delivery must come from makeDelivery().");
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
    answers: undefined,
    saved_generation: undefined,
    steps: undefined,
  };
}

function buildAnswer(answer) {
  const fields = typeof answer === "string" ? { decision: answer } : renameFields("An answer", answer);
  const defaults = {
    event_id: createEventId(),
    status: "completed",
    result: null,
    answered_by: null,
    redriven: false,
    type: undefined,
    to: undefined,
    question: undefined,
    step: undefined,
    enclosing_steps: undefined,
    quarantine_reason: undefined,
  };
  return override("An answer", defaults, "decision" in fields ? expandDecision(fields) : fields);
}

/** Return the fields of an answer that the console sets for a person's decision. */
function expandDecision(answer) {
  const { decision, value = null, ...fields } = answer;
  checkChoice("The answer's decision", decision, DECISIONS);
  return { result: { decision, value }, answered_by: PERSON, ...fields };
}

function checkObject(name, value) {
  if (isObject(value)) return omitUndefined(value);
  throw new ConfigurationError(`${name} must be an object, but its type is ${typeof value}.`);
}

/** Return the fields with their names in snake case. Their values are the application's data, and stay as they are. */
function renameFields(name, fields) {
  return Object.fromEntries(Object.entries(checkObject(name, fields)).map(([key, value]) => [toSnakeCase(key), value]));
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
