/** Conversion of a caller's values to plain JSON values, without the silent changes of JSON.stringify. */
import { utf8 } from "./bytes.js";

/** The levels of nesting that the server accepts in a payload, a result or a memory value. */
export const MAX_DEPTH = 64;

/**
 * Return a copy of `value` that consists of plain objects, arrays, strings, finite numbers, booleans and null.
 *
 * As in JSON.stringify, `toJSON` is used, and `undefined` is left out of objects and is null elsewhere. Throws a
 * TypeError that names the part of `name` that JSON cannot represent: NaN, a BigInt, a Map, a cycle and so on.
 */
export function toJsonValue(value, name, maxDepth = MAX_DEPTH) {
  const convert = (given, path, depth) => {
    if (isInvalidDate(given)) throw new TypeError(`${path} is an invalid date; check the value that it was made from`);
    // A Buffer's toJSON would store bytes as {"type": "Buffer", …}.
    const plain = typeof given?.toJSON === "function" && !ArrayBuffer.isView(given) ? given.toJSON() : given;
    if (plain === undefined || plain === null) return null;
    if (typeof plain === "boolean" || Number.isFinite(plain)) return plain;
    if (typeof plain === "string") return checkText(plain, path);
    if (!Array.isArray(plain) && !hasDataFields(plain)) {
      const kind = typeof plain === "number" ? plain : `of type ${plain.constructor?.name || plain[Symbol.toStringTag] || typeof plain}`;
      throw new TypeError(`${path} is ${kind}, which JSON cannot represent; convert it to an object, an array or a string`);
    }
    if (depth >= maxDepth) throw new TypeError(`${name} contains itself or is nested more than ${MAX_DEPTH} levels deep`);
    if (Array.isArray(plain)) return Array.from(plain, (item, index) => convert(item, `${path}[${index}]`, depth + 1));
    const fields = Object.entries(plain).filter(([, item]) => item !== undefined);
    return Object.fromEntries(
      fields.map(([key, item]) => [checkText(key, `a key of ${path}`), convert(item, `${path}.${key}`, depth + 1)]),
    );
  };
  return convert(value, name, 0);
}

/** Return the size of a plain JSON value in bytes. */
export const jsonBytes = (value) => utf8(JSON.stringify(value)).length;

const isInvalidDate = (value) => value instanceof Date && Number.isNaN(value.getTime());

/** False for a Map, Set, Error and the like, and for an instance whose state is all private: each would become {}. */
function hasDataFields(value) {
  if (Object.prototype.toString.call(value) !== "[object Object]") return false;
  const prototype = Object.getPrototypeOf(value);
  return prototype === null || Object.getPrototypeOf(prototype) === null || Object.keys(value).length > 0;
}

function checkText(text, path) {
  if (/\p{Surrogate}/u.test(text)) throw new TypeError(`${path} contains a lone surrogate, which is not valid text`);
  return text;
}
