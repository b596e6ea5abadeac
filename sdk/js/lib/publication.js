/** Converting the forms in which an application may write a message to the form of the HTTP API. */
import { isObject } from "./encoding.js";
import { ConfigurationError } from "./errors.js";

const DEFAULT_TYPE = "message";

/** Return the `content` and the `idempotencyKey` that the arguments of Client.publish() describe. */
export function parsePublishArguments(first, second, third) {
  if (Array.isArray(first) && first.every(isObject)) {
    const { idempotencyKey, ...shared } = second ?? {};
    return { content: first.map((item) => toPublication({ ...item, ...shared })), idempotencyKey };
  }
  const { idempotencyKey, ...fields } = isObject(first) ? { ...first, ...second } : { ...third, to: first, payload: second };
  if (!isObject(fields.payload)) {
    throw new ConfigurationError('payload must be an object, as in publish("reviewer", { text: "Hello" }).');
  }
  if (!isObject(first) && fields.payload.type == null) fields.type ??= DEFAULT_TYPE;
  return { content: toPublication(fields), idempotencyKey };
}

/** Return a copy in which `to` is renamed to `recipients`, and a single name is in an array. */
export function toPublication(value) {
  if (!isObject(value)) return value;
  const { to, ...fields } = value;
  if (to != null && fields.recipients != null) {
    throw new ConfigurationError("The recipients are given twice. Pass only one of to and recipients.");
  }
  const camelCase = Object.keys(fields).find((name) => /[a-z][A-Z]/.test(name));
  if (camelCase) {
    const name = camelCase.replace(/[A-Z]+/g, "_$&").toLowerCase();
    throw new ConfigurationError(`The fields of a publication are in snake case. Write ${name}, not ${camelCase}.`);
  }
  const recipients = to ?? fields.recipients;
  return recipients == null ? fields : { ...fields, recipients: [recipients].flat() };
}

/** Return the publication that a release asks, with the default type of a question. */
export function toQuestion(value) {
  if (!isObject(value?.payload)) {
    throw new ConfigurationError('The payload of a question must be an object, such as { text: "Deploy?" }.');
  }
  return toPublication(value.payload.type == null ? { ...value, type: value.type ?? "request" } : value);
}

/** Give the result of a publish the fields of its only event. With several events, reading such a field throws. */
export function addEventFields(result) {
  for (const name of ["event_id", "recipient_id", "sequence_number", "status", "presence", "existing"]) {
    const get = () => {
      if (result.events.length === 1) return result.events[0][name];
      throw new TypeError(
        `The call published ${result.events.length} events, so there is no single ${name}. Use events[0].${name}, or loop over events.`,
      );
    };
    Object.defineProperty(result, name, { get });
  }
  return result;
}
