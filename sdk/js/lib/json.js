/** Parsing and writing JSON without rounding integers. An integer that a number cannot hold safely is a BigInt. */

/** Number.MAX_SAFE_INTEGER has 16 digits. */
const MANY_DIGITS = /\d{16}/;
/** The limit is above the server's. It bounds the work that a forged request can cause. */
const LONG_INTEGER = /^-?\d{16,4300}$/;
/** An escape, a quotation mark or a number. A pattern for whole strings would overflow the stack on a long one. */
const TOKEN = /\\.|"|-?\d[\d.eE+-]*/g;

/** Parse JSON like JSON.parse, but return a BigInt for each unsafe integer. */
export function parseJson(text) {
  const value = JSON.parse(text);
  if (!MANY_DIGITS.test(text)) return value;
  // Before Node.js 21, a reviver cannot see a number's digits. So parse a copy in which they are strings.
  const quoted = quoteUnsafeIntegers(String(text));
  return quoted === text ? value : restoreIntegers(value, JSON.parse(quoted));
}

function quoteUnsafeIntegers(text) {
  let isInString = false;
  return text.replace(TOKEN, (token) => {
    if (token === '"') isInString = !isInString;
    const isUnsafe = !isInString && LONG_INTEGER.test(token) && !Number.isSafeInteger(Number(token));
    return isUnsafe ? `"${token}"` : token;
  });
}

/** Replace each number of `value` with a BigInt if `quoted` has a string in its place. */
function restoreIntegers(value, quoted) {
  if (typeof value === "number" && typeof quoted === "string") return BigInt(quoted);
  if (value !== null && typeof value === "object") {
    for (const key of Object.keys(value)) value[key] = restoreIntegers(value[key], quoted[key]);
  }
  return value;
}

/** Return compact JSON like JSON.stringify, but write a BigInt as an integer. */
export function stringifyJson(value) {
  const plain = applyToJson(value);
  if (typeof plain === "bigint") return String(plain);
  if (plain === null || typeof plain !== "object") return JSON.stringify(plain);
  if (Array.isArray(plain)) return `[${Array.from(plain, (item) => stringifyJson(item) ?? "null").join(",")}]`;
  const fields = [];
  for (const [key, item] of Object.entries(plain)) {
    const text = stringifyJson(item);
    if (text !== undefined) fields.push(`${JSON.stringify(key)}:${text}`);
  }
  return `{${fields.join(",")}}`;
}

/** Return the result of a value's toJSON method, if it has one. The one that applications add to BigInt is ignored. */
export const applyToJson = (value) =>
  typeof value !== "bigint" && typeof value?.toJSON === "function" ? value.toJSON() : value;

export const copyJson = (value) => parseJson(stringifyJson(value));

/** Return a copy as JSON.parse gives it, with a number in place of each BigInt. */
export const toPlainJson = (value) => JSON.parse(stringifyJson(value));

/** Return whether two values from parseJson() are equal. The order of keys does not matter. */
export function isSameJson(left, right) {
  if (!left || !right || typeof left !== "object" || typeof right !== "object") return left === right;
  const keys = Object.keys(left);
  if (Array.isArray(left) !== Array.isArray(right) || keys.length !== Object.keys(right).length) return false;
  return keys.every((key) => Object.hasOwn(right, key) && isSameJson(left[key], right[key]));
}
