/** Finds what a tool has changed in its run's context. A replay skips the tool, and would lose that. */
import { quote } from "./escape.js";

/**
 * @typedef {Record<string, unknown>} Contexts The objects that a run's tools can get, by their names.
 *
 * @typedef {object} Field
 * @property {string | null} parent The path of its container.
 * @property {string} name Its dotted path, up to the first list.
 * @property {unknown} value A text for plain data. Anything else, such as a connection, only has to stay in its place.
 *
 * @typedef {Map<string, Field>} Values The fields by their paths.
 */

const MAX_VALUES = 10_000;
/** Containers up to this size are read first, so that a large table does not use up the limit. */
const SMALL_SIZE = 100;
const MAX_LISTED = 10;

/**
 * @param {Contexts} contexts
 * @returns {Values}
 */
export function readValues(contexts) {
  const values = new Map();
  const seen = new Set();
  const [small, large] = [[], []];
  const add = (path, field, value, isInList) => {
    const items = readItems(value, field.parent === null);
    values.set(path, { ...field, value: describeValue(value, items) });
    if (!items || seen.has(value)) return;
    seen.add(value);
    const container = { path, name: field.name, items, isInList: isInList || Array.isArray(items) };
    ((Array.isArray(items) ? items.length : items.size) > SMALL_SIZE ? large : small).push(container);
  };
  for (const [name, context] of Object.entries(contexts)) add(name, { parent: null, name }, context, false);
  while (small.length || large.length) {
    const { path, name, items, isInList } = small.shift() ?? large.shift();
    for (const [key, item] of items.entries()) {
      if (values.size >= MAX_VALUES) return values;
      if (String(key).startsWith("_")) continue;
      add(
        `${path}[${JSON.stringify(key)}]`,
        { parent: path, name: isInList ? name : `${name}.${key}` },
        item,
        isInList,
      );
    }
  }
  return values;
}

/**
 * Return the names of the changed fields, each with the field that `listLost` looks for. A replay does not have a new
 * key, so it looks for that key's container.
 * @param {Values} before
 * @param {Values} after
 * @returns {Record<string, string>}
 */
export function findChanges(before, after) {
  const isChanged = (path) => before.get(path)?.value !== after.get(path)?.value;
  const changed = new Map([...before, ...after].filter(([path]) => isChanged(path)));
  const outermost = [...changed].filter(([, { parent }]) => !changed.has(parent));
  return Object.fromEntries(
    outermost.map(([path, { name, parent }]) => [name, (before.get(path) ?? before.get(parent))?.name ?? name]),
  );
}

/**
 * Return those of the changed fields that the contexts still have.
 * @param {Record<string, string>} changes
 * @param {Contexts} contexts
 */
export function listLost(changes, contexts) {
  const names = new Set(Array.from(readValues(contexts).values(), ({ name }) => name));
  return Object.keys(changes).filter((field) => names.has(changes[field]));
}

/**
 * Return why a run is refused, and what to do.
 * @param {string[]} fields
 * @param {string[]} tools
 * @param {string} step
 */
export function describeChanges(fields, tools, step) {
  const names = fields.slice(0, MAX_LISTED).map((field) => quote(field.slice(0, 60)));
  return (
    `The run's context has changed in ${names.join(", ")}, while these tools ran: ` +
    `${tools.slice(0, MAX_LISTED).join(", ")}. A replay skips a saved tool, and would lose that change. Return the ` +
    "value from the tool, or keep it in your database. Start the name of a cache or a counter with an underscore. " +
    "A redrive goes on once the context no longer has such a field. Otherwise, send the event again from the step " +
    `${quote(step)}, which runs that tool a second time.`
  );
}

/**
 * Return the plain values in a form that is the same in every process.
 * @param {Values} values
 */
export const listPlainValues = (values) =>
  [...values].flatMap(([path, { value }]) => (typeof value === "string" ? [`${path}=${value}`] : [])).sort();

/**
 * Return the items or the fields of plain data, or null for a scalar or another object. No getter is called.
 * @param {any} value
 * @param {boolean} isContext Whether an instance of a class counts too, unless it is a client.
 * @returns {unknown[] | Map<string, unknown> | null}
 */
function readItems(value, isContext) {
  if (value === null || typeof value !== "object") return null;
  if (Array.isArray(value)) return value;
  if (value instanceof Set) return [...value];
  if (value instanceof Map) return [...value.keys()].every((key) => typeof key === "string") ? value : [...value];
  const isRecord = [null, Object.prototype].includes(Object.getPrototypeOf(value));
  if (!isRecord && (!isContext || ["close", "end"].some((name) => typeof value[name] === "function"))) return null;
  const fields = Object.entries(Object.getOwnPropertyDescriptors(value));
  return new Map(fields.filter(([, { enumerable }]) => enumerable).map(([key, field]) => [key, field.value]));
}

/**
 * @param {unknown} value
 * @param {ReturnType<typeof readItems>} items
 */
function describeValue(value, items) {
  if (value instanceof Date || value instanceof URL) return `json ${value.toJSON()}`;
  if (items) return Array.isArray(items) ? `list ${items.length}` : "record";
  return Object(value) === value ? value : `${typeof value} ${String(value)}`;
}
