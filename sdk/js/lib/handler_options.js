/** The options that Agent and Receiver share. */
import { ConfigurationError } from "./errors.js";
import { escapeControls } from "./escape.js";

/** @import { AgentOptions, Log } from "./types.js" */

const LOG_LEVELS = ["info", "warn", "error"];
const CONSOLE_LOG = {
  info() {},
  warn: (text) => console.warn(`restante: ${text}`),
  error: (text) => console.error(`restante: ${text}`),
};
export const HANDLER_OPTIONS = { sendTraces: true, outageErrors: [], log: CONSOLE_LOG };

/**
 * Throw if a handler or one of its options is of the wrong kind.
 * @param {unknown} handler
 * @param {AgentOptions} options
 */
export function checkHandler(handler, { log, outageErrors }) {
  checkFunction("handler", handler);
  for (const level of LOG_LEVELS) checkFunction(`log.${level}`, log?.[level]);
  const isErrorClass = (type) => type === Error || type?.prototype instanceof Error;
  if (!Array.isArray(outageErrors) || !outageErrors.every(isErrorClass)) {
    throw new ConfigurationError("outageErrors must be an array of error classes, such as [RateLimitError].");
  }
}

export function checkFunction(name, value) {
  if (typeof value !== "function") {
    throw new ConfigurationError(`${name} must be a function, but its type is ${typeof value}.`);
  }
  if (/^class[\s{]/.test(String(value))) throw new ConfigurationError(`${name} is a class. Pass a function.`);
  if (value[Symbol.toStringTag]?.includes("Generator")) {
    throw new ConfigurationError(`${name} is a generator function. Use return instead of yield.`);
  }
}

/**
 * Wrap a log, because an error can quote a sender's text.
 * @param {Log} log
 */
export const escapeLog = (log) => ({
  info: (text) => log.info(escapeControls(text)),
  warn: (text) => log.warn(escapeControls(text)),
  error: (text) => log.error(escapeControls(text)),
});
