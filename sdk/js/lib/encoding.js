/** Helpers for bytes, base64 and JSON. */
import { applyToJson, parseJson, stringifyJson } from "./json.js";
import { platform } from "./platform.js";

/** The levels of nesting that the server accepts in a payload, a result or a memory value. */
export const MAX_DEPTH = 64;

const encoder = new TextEncoder();

export const utf8 = (text) => encoder.encode(text);
export const hex = (bytes) => [...new Uint8Array(bytes)].map((byte) => byte.toString(16).padStart(2, "0")).join("");
export const base64 = (bytes) => btoa(String.fromCharCode(...new Uint8Array(bytes)));
export const base64url = (bytes) => base64(bytes).replaceAll("+", "-").replaceAll("/", "_").replaceAll("=", "");

/** Decode strict base64. Returns null for invalid input. */
export function fromBase64(text) {
  if (!/^(?:[A-Za-z0-9+/]{4})*(?:[A-Za-z0-9+/]{2}==|[A-Za-z0-9+/]{3}=)?$/.test(text)) return null;
  return Uint8Array.from(atob(text), (character) => character.charCodeAt(0));
}

export const randomBytes = (length) => platform.crypto.getRandomValues(new Uint8Array(length));

/** Return 128 random bits in hexadecimal. */
export const randomId = () => hex(randomBytes(16));

export const sha256 = (bytes) => platform.crypto.subtle.digest("SHA-256", bytes);

/** Return the Content-Digest header for a body (RFC 9530). */
export const contentDigest = async (bytes) => `sha-256=:${base64(await sha256(bytes))}:`;

export const isObject = (value) => value !== null && typeof value === "object" && !Array.isArray(value);

/** Return a copy of an object without its null and undefined fields. */
export const omitNulls = (object) =>
  Object.fromEntries(Object.entries(object).filter(([, value]) => value !== undefined && value !== null));

/** Parse a JSON object from a string or from UTF-8 bytes. Returns null for anything else. */
export function parseObject(data) {
  try {
    const value = parseJson(typeof data === "string" ? data : new TextDecoder("utf-8", { fatal: true }).decode(data));
    return isObject(value) ? value : null;
  } catch {
    return null;
  }
}

/** Return the size of a plain JSON value in bytes. */
export const jsonSize = (value) => utf8(stringifyJson(value)).length;

/**
 * Return a copy of `value` that consists of plain objects, arrays, strings, finite numbers, BigInts, booleans and null.
 *
 * As in JSON.stringify, `toJSON` is used, and `undefined` is left out of objects and is null elsewhere. Unlike it, this
 * throws a TypeError that names the part of `name` that JSON cannot represent: NaN, a Map, a cycle and so on.
 */
export function toJsonValue(value, name, maxDepth = MAX_DEPTH) {
  const convert = (input, path, depth) => {
    if (input instanceof Date && Number.isNaN(input.getTime())) throw new TypeError(`${path} is an invalid date.`);
    // A Buffer's toJSON would store bytes as {"type": "Buffer", …}.
    const plain = ArrayBuffer.isView(input) ? input : applyToJson(input);
    if (plain === undefined || plain === null) return null;
    if (typeof plain === "boolean" || typeof plain === "bigint" || Number.isFinite(plain)) return plain;
    if (typeof plain === "string") return checkString(plain, path);
    if (!Array.isArray(plain) && !hasDataFields(plain)) {
      const type = plain.constructor?.name || plain[Symbol.toStringTag] || typeof plain;
      const kind = typeof plain === "number" ? plain : `of type ${type}`;
      throw new TypeError(
        `${path} is ${kind}, which JSON cannot represent. Convert it to an object, an array or a string.`,
      );
    }
    if (depth >= maxDepth)
      throw new TypeError(`${name} contains itself or is nested more than ${MAX_DEPTH} levels deep.`);
    if (Array.isArray(plain)) return Array.from(plain, (item, index) => convert(item, `${path}[${index}]`, depth + 1));
    const fields = Object.entries(plain).filter(([, item]) => item !== undefined);
    return Object.fromEntries(
      fields.map(([key, item]) => [checkString(key, `A key of ${path}`), convert(item, `${path}.${key}`, depth + 1)]),
    );
  };
  return convert(value, name, 0);
}

/** Return false for a Map, Set or Error, and for an instance with only private state. Each would be serialised as {}. */
function hasDataFields(value) {
  if (Object.prototype.toString.call(value) !== "[object Object]") return false;
  const prototype = Object.getPrototypeOf(value);
  return prototype === null || Object.getPrototypeOf(prototype) === null || Object.keys(value).length > 0;
}

function checkString(text, path) {
  if (/\p{Surrogate}/u.test(text)) throw new TypeError(`${path} contains a lone surrogate, which is not valid text.`);
  return text;
}
