/** Integers keep every digit, and everything else is parsed and written as usual. */
import assert from "node:assert/strict";
import { test } from "node:test";

import { parseJson, renderUntrusted, stringifyJson } from "restante-agent";

const ID = 1152921506151679042n;

test("an integer becomes a BigInt exactly when a number is unsafe", () => {
  for (const [text, value] of [
    ["[9007199254740991,-9007199254740991]", [9007199254740991, -9007199254740991]],
    ["[9007199254740992,-9007199254740993]", [9007199254740992n, -9007199254740993n]],
    [`${ID}`, ID],
    [String.raw`["\\",${ID},"\" ${ID}",{"${ID}":"${ID}"}]`, ["\\", ID, `" ${ID}`, { [ID]: `${ID}` }]],
    [`{"__proto__":{"id":${ID}},"toJSON":${ID}}`, { ["__proto__"]: { id: ID }, toJSON: ID }],
  ]) {
    assert.deepEqual(parseJson(text), value);
    assert.equal(stringifyJson(value), text);
  }
});

test("other values are treated as by the built-in functions", () => {
  for (const text of [
    `[0.${ID}, ${ID}.5, ${ID}e2, 1E-${ID}, -0]`,
    `{"a":${ID},"a":1}`,
    `"${"\\n".repeat(200_000)}${ID}"`,
  ]) {
    assert.deepEqual(parseJson(text), JSON.parse(text));
  }
  for (const text of [`{${ID}:1}`, `0${ID}`]) assert.throws(() => parseJson(text), SyntaxError);
  const value = { at: new Date(0), missing: undefined, items: [undefined, NaN, null], 'a"b': "\u2028\ud800" };
  assert.equal(stringifyJson(value), JSON.stringify(value));
});

test("an application's BigInt.prototype.toJSON does not change an integer", (t) => {
  BigInt.prototype.toJSON = () => 0;
  t.after(() => delete BigInt.prototype.toJSON);
  assert.equal(stringifyJson([ID]), `[${ID}]`);
});

test("a prompt has every digit", () => {
  assert.ok(renderUntrusted({ payload: { id: ID } }).includes(`{"id":${ID}}`));
});
