/** Copies an error to JSON and back, so that a later run of the handler can throw it again. */

const MAX_TEXT_LENGTH = 10_000;

const shorten = (text) => text.slice(0, MAX_TEXT_LENGTH).replace(/\p{Surrogate}/gu, "?");

/** Return an error's message, and its name and other fields that are texts, numbers or booleans. */
export function describeError(error) {
  const fields = Object.entries({ name: error?.name, ...(typeof error === "object" && error) })
    .filter(([, value]) => ["string", "boolean"].includes(typeof value) || Number.isFinite(value))
    .map(([name, value]) => [name, typeof value === "string" ? shorten(value) : value]);
  return { message: shorten(String(error?.message ?? error)), fields: Object.fromEntries(fields) };
}

/** A class of the application cannot be found by its name, so such an error returns as an Error with that `name`. */
export function rebuildError({ message, fields }) {
  const Kind = [TypeError, RangeError, SyntaxError].find(({ name }) => name === fields.name) ?? Error;
  return Object.assign(new Kind(message), fields);
}
