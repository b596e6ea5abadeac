/** Reads the JSON that `restante event show --json` prints, for makeDelivery(). */
import { ConfigurationError } from "./errors.js";
import { parseJson } from "./json.js";

const FORMAT = "restante-event-1";
const REMEDY = "Pass a payload as an object, or the whole output of `restante event show ID --json`, saved as UTF-8.";
const OWN_KEYS = ["event_id", "payload", "steps", "answers", "step_log"];
/** What a first attempt has in common with the past event. */
const EVENT_FIELDS = [
  ...["event_id", "sequence_number", "project", "type", "title", "priority", "producer", "hops", "payload"],
  ...["correlation_id", "causation_id", "reply_to", "ordering_key", "corrects", "traceparent"],
  ...["schedule", "created_at", "available_at", "max_attempts"],
];

/**
 * Return the fields of a past event without the work from `fromStep` onward, or null for a payload.
 * @returns {Record<string, any> | null}
 */
export function readPastEvent(value, fromStep) {
  const isText = typeof value === "string" || value instanceof Uint8Array;
  const given = isText ? parse(value) : value;
  if (given?.format !== FORMAT || !OWN_KEYS.every((key) => Object.hasOwn(given, key))) {
    if (isText) throw new ConfigurationError(`The text is JSON, but not that of a past event. ${REMEDY}`);
    if (fromStep == null) return null;
    throw new ConfigurationError("fromStep needs the output of `restante event show ID --json`.");
  }
  // Steps that are missing would silently run their functions.
  if (given.incomplete) throw new ConfigurationError(`The event ${given.event_id} cannot be run. ${given.incomplete}`);
  const dropped = fromStep == null ? [] : findLaterWork(given.step_log, fromStep);
  const keep = (kind, saved) => {
    const ofKind = dropped.filter((entry) => (entry.saved_as ? "step" : entry.kind) === kind);
    const names = new Set(ofKind.map((entry) => entry.saved_as ?? entry.name));
    return Object.fromEntries(Object.entries(saved).filter(([name]) => !names.has(name)));
  };
  const fields = EVENT_FIELDS.filter((name) => given[name] != null).map((name) => [name, given[name]]);
  const kept = keep("step", given.steps);
  const steps = fromStep == null ? kept : Object.fromEntries(Object.entries(kept).map(dropInput));
  return { ...Object.fromEntries(fields), steps, answers: keep("question", given.answers) };
}

/** Let a test give a model's saved response another prompt. See run_inputs.js. */
function dropInput([name, saved]) {
  const isResponse = ["event", "prompt", "context"].every((key) => typeof saved?.input?.[key] === "string");
  return [name, isResponse && "result" in saved ? { result: saved.result } : saved];
}

/** Return the entries from a step onward. It starts with a question that it has asked. */
function findLaterWork(log, fromStep) {
  const names = [...new Set(log.filter(({ kind }) => ["step", "failure"].includes(kind)).map(({ name }) => name))];
  if (!names.includes(fromStep)) {
    const choices = names.map((name) => JSON.stringify(name)).join(", ");
    const remedy = names.length ? `Use one of: ${choices}.` : "It has saved none.";
    throw new ConfigurationError(`fromStep is ${JSON.stringify(fromStep)}, but the event has no such step. ${remedy}`);
  }
  const startKind = log.some(({ kind, name }) => kind === "step" && name === fromStep) ? "step" : "failure";
  const isStart = ({ kind, name, step, enclosing_steps: enclosing = [] }) =>
    kind === "question" ? [step, ...enclosing].includes(fromStep) : kind === startKind && name === fromStep;
  return log.slice(log.findIndex(isStart));
}

function parse(text) {
  try {
    const decoded = typeof text === "string" ? text : new TextDecoder("utf-8", { fatal: true }).decode(text);
    return parseJson(decoded.replace(/^\ufeff/, ""));
  } catch (error) {
    throw new ConfigurationError(`The text is not valid JSON in UTF-8 (${error.message}). ${REMEDY}`);
  }
}
