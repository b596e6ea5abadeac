/** The question with which a person approves a tool's call, and what its answer means. */
import { isObject } from "./encoding.js";
import { AskFailed, ConfigurationError } from "./errors.js";
import { quote } from "./escape.js";
import { stringifyJson } from "./json.js";
import { omitUndefined } from "./options.js";

/**
 * @import { Delivery } from "./job/delivery.js"
 * @import { Holder } from "./job/held_results.js"
 * @typedef {string | ((toolName: string, input: any, context: any) => unknown)} Approvals A question inbox, or a
 *   function that describes each question.
 */

export const DEFAULT_INBOX = "approvals";
const KEYS = [
  ...["to", "text", "project", "type", "title", "priority", "correlationId", "causationId", "replyTo", "delaySeconds"],
  ...["expiresInSeconds", "maxAttempts", "corrects", "supersedesKey", "availableAt", "expiresAt", "backoff"],
];

/**
 * Return the fields from an `approvals` function. Throws if no question can have them.
 * @param {unknown} returned
 */
export function checkFields(returned) {
  if (!isObject(returned)) {
    throw new ConfigurationError(
      `The approvals function returned a value of type ${typeof returned}. Return an object such as ` +
        '{ to: "approvals", text: "Refund order 7?" }.',
    );
  }
  const fields = omitUndefined(returned);
  const unknown = Object.keys(fields).find((key) => !KEYS.includes(key));
  if (unknown !== undefined) {
    throw new ConfigurationError(
      `The approvals function cannot set ${quote(unknown)}, because the person approves the tool's arguments. Put ` +
        `facts into the text, and use any of: ${KEYS.join(", ")}.`,
    );
  }
  for (const key of ["to", "text"]) {
    if (key in fields && (typeof fields[key] !== "string" || !fields[key].trim())) {
      throw new ConfigurationError(`The approvals function must return a non-empty string as ${quote(key)}.`);
    }
  }
  return fields;
}

/**
 * Return the arguments with which a person lets a tool run. Otherwise, throw the error to tell the model.
 * @param {Delivery} delivery
 * @param {{name: string, toolName: string, proposal: unknown, holder: Holder}} call
 * @param {Record<string, any>} fields
 */
export async function ask({ handlerRun }, { name, toolName, proposal, holder }, fields) {
  const { to = DEFAULT_INBOX, text = `Run the tool ${toolName} with these arguments?`, ...options } = fields;
  const { decision, value } = await handlerRun
    .ask(name, to, { text, proposal }, options, { holder })
    .catch((error) => (error instanceof AskFailed ? {} : Promise.reject(error)));
  if (["accept", "edit"].includes(decision) && isObject(value) === isObject(proposal)) return value;
  const reason = decision === "decline" ? "a person declined it" : "no person approved it";
  const reply = decision && value ? ` The reply was: ${stringifyJson(value)}` : "";
  throw new Error(`The tool did not run, because ${reason}.${reply}`);
}
