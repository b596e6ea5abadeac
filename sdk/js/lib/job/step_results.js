/** The reasons why a step's result cannot be saved. The event's sender can read them, so they quote no result. */
import { jsonSize } from "../encoding.js";
import * as errors from "../errors.js";
import { quote } from "../escape.js";
import { PROXY_LIMIT } from "../http.js";
import { PREFIX } from "./failures.js";

/** @import { FinishedStep, SdkError } from "../types.js" */

export const MAX_STEPS = 1000;

export const describeLimit = (name) =>
  `step_invalid: The step ${quote(name)} exceeds the limit, because an event can have at most 1,000 steps. ` +
  "Do more work in each step, or split the work into several events.";

/** @param {string[]} names The step that has failed, and the one that has followed it. */
export const describeChangedError = ([name, following]) =>
  `error_changed: After the error of the step ${quote(name)}, an earlier run has called the step ${quote(following)}, ` +
  "but this run has not. It has only a copy of that error, which may lack the class or a field. Make the handler test " +
  "the error's name or code, and redrive the event. For new events, you can also catch the error inside the step.";

/** Return the reason of the rejection for a result that is not JSON. It omits the keys that `error` names. */
export function describeInvalid(name, error) {
  const kind = / is (of type \w+|NaN|-?Infinity), which JSON cannot represent\.[^.]+\.$/.exec(error?.message)?.[1];
  return (
    `step_invalid: The result of the step ${quote(name)} is not valid JSON${kind ? `, because a value is ${kind}` : ""}. ` +
    "Return only objects, arrays, strings, finite numbers, booleans and null. The agent's log has the details."
  );
}

/**
 * Return the reason of the rejection for a step to which the server responded with `error`.
 * @param {FinishedStep} step
 * @param {SdkError} error
 */
export function describeRefusal({ name, result }, error) {
  if (name.startsWith(PREFIX)) {
    return (
      "too_many_failures: The event cannot save more failed calls. It has room for 5,000 saves of them, within the " +
      "8 MiB of its steps. Retry inside a step's function, or split the work into several events."
    );
  }
  if (error.errors?.some(({ pointer }) => pointer === "/step/name")) return describeLimit(name);
  if (!(error instanceof errors.PayloadTooLarge)) {
    return (
      `step_invalid: The server refused the step ${quote(name)} (${error.slug}). Return a simpler result, or store ` +
      "it elsewhere and return its URL. The agent's log has the details."
    );
  }
  // Without a pointer, limit_bytes is the limit for the request body, which would mislead the reader.
  const bytes = error.member("pointer") && error.member("limit_bytes");
  const limit = bytes ? `${bytes} bytes` : "8 MiB";
  const cause =
    error.slug === PROXY_LIMIT
      ? "A proxy refuses requests of that size."
      : `Together with the event's other steps, questions and answers, it can have ${limit}.`;
  return (
    `step_too_large: The result of the step ${quote(name)} has ${jsonSize(result)} bytes. ${cause} ` +
    "Return a smaller result, or store it elsewhere and return its URL."
  );
}
