/** Converts a step's error to JSON, and that JSON to the copy that later runs get. */
import { isObject } from "../encoding.js";

/** How many causes and members of an AggregateError a copy has. */
const MAX_PARTS = 20;
/** How many levels of an error's fields it has, as in `error.response.data.code`. */
const MAX_DEPTH = 3;
/** An HTTP client attaches its request to its errors. Those fields can have credentials, which must not be saved. */
const PRIVATE = /^(config|options|req|request)$|authorization|cookie|password|secret|token$|api.?key/i;

/**
 * The classes that every process has, by name.
 * @type {Map<string, any>}
 */
const ownClasses = new Map(Object.entries({ Error, TypeError, RangeError, SyntaxError, AggregateError, Object }));
/** A class of the application cannot be found by its name, unless this process has seen a step throw it. */
const seenClasses = new Map();
/** For each copy, whether it may lack the class or a field of its original. */
const copies = new WeakMap();

/** @param {Record<string, unknown>} classes The SDK's errors and outcomes. */
export function addErrorClasses(classes) {
  for (const [name, value] of Object.entries(classes)) if (typeof value === "function") ownClasses.set(name, value);
}

export const isCopy = (error) => copies.has(error);
export const isPartial = (error) => listCauses(error).some((part) => copies.get(part));

/** Return an error's classes, message and cause, and the fields that fit into `maxLength` characters. */
export function describeError(error, maxLength, parts = MAX_PARTS) {
  const message = shorten(String(error?.message ?? error?.reason ?? error), maxLength);
  if (!isObject(error)) return { message, value: describeValue(error, { room: maxLength }, MAX_DEPTH) ?? null };
  const { cause, errors, stack, message: _, ...own } = error;
  const budget = { room: maxLength, isPartial: false };
  const hasMembers = error instanceof AggregateError;
  const plain = { name: error.name, ...(error instanceof Error ? own : error), ...(!hasMembers && { errors }) };
  const described = { kinds: listClasses(error), message, fields: describeValue(plain, budget, MAX_DEPTH + 1) };
  if (budget.isPartial) described.partial = true;
  if (parts > 1 && error.cause !== undefined) described.cause = describeError(error.cause, maxLength >> 2, parts >> 2);
  const members = hasMembers ? error.errors.slice(0, parts - 1) : [];
  const describeMember = (member) => describeError(member, maxLength / members.length, (parts - 1) / members.length);
  return hasMembers ? { ...described, members: members.map(describeMember) } : described;
}

/** Return the field that gives a copy the whole text or JSON of an error, as a model reads it. */
export function describeShown(error) {
  try {
    return { shown: JSON.stringify(error instanceof Error ? String(error) : error) };
  } catch {
    return {}; // A framework cannot show this value either.
  }
}

/**
 * Return a copy of the nearest class that is known. It has the `name` of the original.
 * @param {Record<string, any>} described
 */
export function rebuildError({ message, kinds = [], fields = {}, cause, members, partial = false, shown, ...rest }) {
  if ("value" in rest) return shown ? JSON.parse(shown) : rest.value;
  const names = [...(kinds.length ? kinds : [fields.name]), "Error"];
  const { prototype } = names.map((name) => ownClasses.get(name) ?? seenClasses.get(name)).find(Boolean);
  const isError = prototype === Error.prototype || prototype instanceof Error;
  const isNative = kinds[0] === "DOMException";
  const copy = isNative ? new DOMException(message, fields.name) : isError ? new Error(message) : {};
  if (!isNative) Object.setPrototypeOf(copy, prototype);
  const parts = { ...(cause && { cause: rebuildError(cause) }), ...(members && { errors: members.map(rebuildError) }) };
  for (const [name, value] of Object.entries({ ...structuredClone(fields), ...parts })) {
    Object.defineProperty(copy, name, { value, enumerable: true, writable: true, configurable: true });
  }
  if (shown) {
    const value = () => (isError && !shown.startsWith('"') ? shown : JSON.parse(shown));
    Object.defineProperty(copy, isError ? "toString" : "toJSON", { value, writable: true, configurable: true });
  }
  copies.set(copy, partial || !(isNative || ownClasses.has(names[0])));
  return copy;
}

/** Return a thrown value, followed by its causes and the members of each error that has several. */
export function listCauses(error) {
  const found = new Set([error]);
  try {
    for (const item of found) {
      if (!(item instanceof Error || typeof item?.stack === "string")) continue;
      if (item.cause !== undefined) found.add(item.cause);
      if (Array.isArray(item.errors)) for (const member of item.errors) found.add(member);
    }
  } catch {
    return []; // Inspecting the value threw, as it does for a revoked Proxy.
  }
  return [...found];
}

function listClasses(error) {
  const names = [];
  for (let item = Object.getPrototypeOf(error); item; item = Object.getPrototypeOf(item)) {
    if (typeof item.constructor !== "function") continue;
    names.push(item.constructor.name);
    seenClasses.set(item.constructor.name, item.constructor);
  }
  return names;
}

/** Return the plain data in a value as far as it fits into the budget, or undefined. */
function describeValue(value, budget, depth) {
  if (value === undefined) return undefined;
  const isPlain = Array.isArray(value) || value?.constructor === Object;
  const isSimple = value === null || ["string", "boolean"].includes(typeof value) || Number.isFinite(value);
  const size = typeof value === "string" ? value.length : 8;
  const fits = size <= budget.room && (isSimple || (isPlain && depth > 0));
  budget.isPartial ||= !fits;
  if (!fits) return undefined;
  budget.room -= size;
  if (isSimple) return typeof value === "string" ? shorten(value, size) : value;
  const entries = [];
  for (const [key, item] of Object.entries(value)) {
    budget.isPartial ||= PRIVATE.test(key);
    const described = PRIVATE.test(key) ? undefined : describeValue(item, budget, depth - 1);
    if (described === undefined) continue;
    entries.push([shorten(key, key.length), described]);
    budget.room -= key.length;
  }
  return Array.isArray(value) ? entries.map(([, item]) => item) : Object.fromEntries(entries);
}

const shorten = (text, length) => text.slice(0, length).replace(/\p{Surrogate}/gu, "?");
