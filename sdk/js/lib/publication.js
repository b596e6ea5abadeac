/** Converting the forms in which an application may write a message to the form of the HTTP API. */
import { isObject, omitNulls } from "./encoding.js";
import { ConfigurationError } from "./errors.js";
import { toWire } from "./options.js";

/** Return a publication as the fields of a request. `to` becomes `recipients`, and a single name becomes an array. */
export function toPublication(value) {
  if (!isObject(value?.payload)) {
    throw new ConfigurationError('In a publication, payload must be an object, such as { text: "Hello" }.');
  }
  const { to, ...fields } = toWire(value);
  if (to != null && fields.recipients != null) {
    throw new ConfigurationError("The recipients are given twice. Pass only one of to and recipients.");
  }
  const recipients = to ?? fields.recipients;
  return recipients == null ? fields : { ...fields, recipients: [recipients].flat() };
}

/** Return a publication with `type`, unless the publication or its payload has a type. */
const withType = (value, type) => ((value.type ?? value.payload?.type) == null ? { ...value, type } : value);

export const toMessage = (value) => withType(toPublication(value), "message");
export const toQuestion = (value) => withType(toPublication(value), "request");

/** Return the fields of a release, with its question converted and with the delay of its AttemptFailed. */
export const toRelease = (fields) =>
  omitNulls({ delay_seconds: fields.error?.delaySeconds, ...fields, ask: fields.ask && toQuestion(fields.ask) });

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
