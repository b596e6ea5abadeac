/**
 * A saved response counts only for the input that it answered.
 *
 * Runs of one agent are told apart by their order. If a list changes between two runs of a handler, one customer would
 * otherwise get the reply to another. So each response is saved with its run's input.
 */
import { listPlainValues, readValues } from "./context_changes.js";
import { hex, isObject, sha256, utf8 } from "./encoding.js";

/**
 * @import { Contexts } from "./context_changes.js"
 * @import { Delivery } from "./job/delivery.js"
 *
 * @typedef {object} Input
 * @property {string} event The event's ID, or "" in a unit test. A copy of the event may try another input.
 * @property {string} prompt The digest of the prompt and the history.
 * @property {string} context The digest of the context's plain values.
 * @property {string} instructions The digest of the instructions.
 */

/**
 * Return the input of a run. `prompt` and `instructions` are JSON.
 * @param {Delivery} delivery
 * @param {{prompt: unknown, instructions: unknown, contexts: Contexts}} given
 * @returns {Promise<Input>}
 */
export async function describeInput({ event, handlerRun }, { prompt, instructions, contexts }) {
  return {
    event: handlerRun.store.isTest ? "" : event.event_id,
    context: await hash(listPlainValues(readValues(contexts))),
    prompt: await hash(prompt),
    instructions: await hash(instructions),
  };
}

/**
 * Return the part of a run's input that keeps it from using a saved response, or null.
 *
 * A context can have a time or a new ID, so it counts only where nothing else tells two runs apart. A deployment can
 * change the instructions, so they count only if they are those of another run.
 * @param {Input} saved
 * @param {Input} present
 * @param {Input[]} otherRuns
 */
export function findDifference(saved, present, otherRuns) {
  if (saved.prompt !== present.prompt) return "prompt or history";
  const alike = otherRuns.filter(({ prompt }) => prompt === saved.prompt);
  if (saved.context !== present.context && alike.some(({ context }) => context !== saved.context)) return "context";
  const isMoved = alike.some(({ instructions }) => instructions === present.instructions);
  return saved.instructions !== present.instructions && isMoved ? "system prompt" : null;
}

/** Return a digest of JSON, in which the order of keys does not matter. */
export async function hash(value) {
  const sortKeys = (_, item) =>
    isObject(item) ? Object.fromEntries(Object.entries(item).sort(([a], [b]) => (a < b ? -1 : 1))) : item;
  return hex(await sha256(utf8(JSON.stringify(value, sortKeys)))).slice(0, 32);
}
