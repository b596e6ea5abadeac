/** A call can name a lease by its claimed event, or by the event's ID and generation. This module accepts both. */
import { isObject } from "./encoding.js";
import { ConfigurationError } from "./errors.js";
import { checkNames, toFields, toSnakeCase } from "./options.js";

/** @import { JsonObject } from "./types.js" */

const OPERATIONS = ["ack", "release", "reject", "renew"];
/** The options that can be added to a copy of an event. An event's `progress` is that of an earlier attempt. */
const OPTIONS = ["result", "run", "error", "delay_seconds", "ask", "outage", "reason", "lease_seconds", "step"];

const isClaimedEvent = (value) => isObject(value) && "project" in value && "claim_generation" in value;

/** Return the items of an array or a claim, or else an array of the single item. */
const toArray = (items) => (typeof items === "object" && Symbol.iterator in items ? [...items] : [items]);

/** Return progress as the JSON object that the server stores. */
export const toProgress = (progress) => (typeof progress === "string" ? { message: progress } : progress);

/**
 * Return the fields of a request for the arguments (event, options) or (eventId, generation, options).
 * With `names`, any other option is an error.
 * @returns {JsonObject}
 */
export function readLeaseArguments(operation, args, names = null) {
  const [event, ...rest] = args;
  const [eventId, generation, options] = isObject(event) ? [event.event_id, event.claim_generation, ...rest] : args;
  if (typeof generation !== "number") {
    throw new ConfigurationError(`${operation} takes one claimed event, or its event_id and claim_generation.`);
  }
  if (names) checkNames(`After the event, ${operation}`, names, options);
  return { ...toFields(options), event_id: eventId, claim_generation: generation };
}

/** Return the fields of a request that settles several events. Each claimed event becomes the item for its lease. */
export function toBatchFields(options) {
  const present = OPERATIONS.filter((operation) => options?.[operation]);
  const batches = present.map((operation) => [operation, toArray(options[operation]).map(toItem)]);
  return toFields(isObject(options) ? { ...options, ...Object.fromEntries(batches) } : options);
}

function toItem(item) {
  if (!isClaimedEvent(item)) return item;
  const options = Object.entries(item).filter(([name]) => OPTIONS.includes(toSnakeCase(name)));
  // An event's own `steps` is an object of the saved results.
  if (Array.isArray(item.steps)) options.push(["steps", item.steps]);
  return { event_id: item.event_id, claim_generation: item.claim_generation, ...Object.fromEntries(options) };
}

/** Return the projects of the claimed events that a batch settles, each once. */
export function listEventProjects(options) {
  const events = OPERATIONS.flatMap((operation) => toArray(options?.[operation] ?? [])).filter(isClaimedEvent);
  return [...new Set(events.map(({ project }) => project))];
}
