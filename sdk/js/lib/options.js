/** Checking an application's options, and converting them to the fields of the HTTP API. */
import { isObject, omitNulls } from "./encoding.js";
import { ConfigurationError } from "./errors.js";

/** The fields that hold the application's own JSON. Nothing inside them is renamed. */
const DATA_FIELDS = ["payload", "result", "progress", "value", "headers"];

/** Return the options that are not undefined, so that the others keep their defaults. */
export const omitUndefined = (options) =>
  Object.fromEntries(Object.entries(options).filter(([, value]) => value !== undefined));

export const toSnakeCase = (name) => name.replace(/[A-Z]/g, "_$&").toLowerCase();

/** Return `options` with their names in snake case, at every level. Converting twice changes nothing. */
export function toWire(options = {}) {
  if (Array.isArray(options)) return options.map(toWire);
  if (!isObject(options) || options.toJSON) return options;
  const fields = Object.entries(omitUndefined(options));
  return Object.fromEntries(
    fields.map(([name, value]) => [toSnakeCase(name), DATA_FIELDS.includes(name) ? value : toWire(value)]),
  );
}

/** Return a request body or a query for `options`. The server rejects the fields that it does not know. */
export function toFields(options = {}) {
  if (isObject(options)) return omitNulls(toWire(options));
  throw new ConfigurationError(`The options must be an object, but their type is ${typeof options}.`);
}

/** Return `options`. Throws for an option that is not in `names`, which would otherwise be ignored. */
export function checkNames(subject, names, options = {}) {
  const usage = `${subject} takes { ${names.join(", ")} }`;
  if (!isObject(options)) throw new ConfigurationError(`${usage}.`);
  const unknown = Object.keys(options).find((name) => !names.includes(name));
  if (unknown) throw new ConfigurationError(`${usage}, not ${unknown}.`);
  return options;
}

export function checkRange(name, value, min, max = Infinity) {
  if (typeof value === "number" && value >= min && value <= max) return;
  const range = max === Infinity ? `of at least ${min}` : `between ${min} and ${max}`;
  throw new ConfigurationError(
    `${name} must be a number ${range}, but it is ${typeof value === "string" ? `"${value}"` : value}.`,
  );
}
