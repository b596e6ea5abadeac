/**
 * Keeping credentials out of error reports. Objects hold a credential only in a private field or a closure. That leaves
 * the local variables of the frame that throws, and the properties of another library's error.
 */

/** Sentry's debugger stores the local variables in this property when an error is thrown, unless it has a value. */
const LOCAL_VARIABLES = "__SENTRY_ERROR_LOCAL_VARIABLES__";
const MAX_CAUSES = 5;

/** Return `error`, which Sentry will report without local variables. */
export const hideLocals = (error) =>
  Object.defineProperty(error, LOCAL_VARIABLES, { value: [], enumerable: false, writable: true, configurable: true });

/** Return a copy of an error with only its text, code, stack and cause. Others can hold a request or a response. */
export function copyWithoutData(error, depth = 1) {
  if (error === null || typeof error !== "object") return error;
  const { name, message, code, stack, cause } = error;
  const hasCause = cause !== undefined && depth < MAX_CAUSES;
  const copy = new Error(message, hasCause ? { cause: copyWithoutData(cause, depth + 1) } : {});
  return Object.assign(copy, { name, stack }, code === undefined ? {} : { code });
}
