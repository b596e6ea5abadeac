/** Reading by cursor, and the local copy of memory. */
import assert from "node:assert/strict";
import { test } from "node:test";

import { MemoryView, pages } from "restante-agent";

import { createFixture, ok } from "./support.mjs";

test("pages saves the position after each page and continues after a 410", async () => {
  const fixture = createFixture();
  const page = (cursor, count, epoch) =>
    ok({
      events: Array.from({ length: count }, () => ({})),
      next_cursor: cursor,
      has_more: count > 0,
      epoch,
      claimable: 0,
    });
  const responses = [page(5, 2, "ep_0"), fixture.inbox.gone(), page(9, 1, "ep_1"), page(9, 0, "ep_1")];
  fixture.inbox.before = ({ path }) => {
    if (path.endsWith("/inbox")) return responses.shift();
    return path.endsWith("/state") ? ok({ cursor: 8, epoch: "ep_1" }) : null;
  };
  const saved = [];
  const savePosition = async (position) => saved.push(`${position.epoch} ${position.cursor}`);
  const sizes = [];
  for await (const { events } of pages(fixture.client, { follow: false, savePosition })) {
    sizes.push([events.length, saved.length]);
  }
  assert.deepEqual(sizes, [
    [2, 0],
    [1, 2],
  ]);
  assert.deepEqual(saved, ["ep_0 5", "ep_1 8", "ep_1 9", "ep_1 9"]);
});

test("pages fetches the state again after a proxy error", async () => {
  const { client, inbox } = createFixture();
  const states = [...Array(6).fill({ status: 404, body: "<html>" }), ok({ cursor: 5, epoch: "ep_1" })];
  inbox.before = ({ path, query }) => {
    if (path.endsWith("/state")) return states.shift();
    if (!path.endsWith("/inbox")) return null;
    return query.get("after_cursor") === "5" ? ok({ events: [{}], next_cursor: 6 }) : inbox.gone();
  };
  assert.equal((await pages(client).next()).value.next_cursor, 6);
});

test("MemoryView keeps each key's highest version and drops other epochs", () => {
  const view = new MemoryView();
  const entry = (key, version, more = {}) => ({ project: "p", key, value: version, version, deleted: false, ...more });
  view.replace({ epoch: "a", memory_revision: 3, memory: [entry("k", 3), entry("l", 2)] });
  view.take([entry("k", 5), entry("k", 4)]);
  assert.equal(view.get("p", "k").value, 5);
  view.goOn({ entries: [entry("l", 6, { deleted: true, value: null })], memory_revision: 6 });
  assert.equal(view.get("p", "l"), null);
  assert.deepEqual(view.values("p"), { k: 5 });
  view.replace({ epoch: "a", memory_revision: 4, memory: [] });
  assert.deepEqual(view.values("p"), { k: 5 }, "The entry is newer than the state.");
  view.replace({ epoch: "b", memory_revision: 1, memory: [entry("m", 1)] });
  assert.deepEqual([view.values("p"), view.revision], [{ m: 1 }, 1]);
});
