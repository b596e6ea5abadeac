/** The agent waits out an outage, and loses no attempt. */
import assert from "node:assert/strict";
import { test } from "node:test";

import { Agent, Outage } from "restante-agent";

import { createFixture, recordingLog, runUntilEmpty, settlements } from "./support.mjs";

function createInbox(count) {
  const fixture = createFixture();
  for (let n = 0; n < count; n += 1) fixture.inbox.publish();
  return fixture;
}

const states = ({ inbox }) => [...inbox.rows.values()].map(({ status, event }) => `${status} ${event.attempts}`);

/** Run until `count` handlers have succeeded. Returns the seconds between the calls, and the warnings. */
async function runUntilHandled({ client, clock }, count, handler, options = {}) {
  const [times, log] = [[], recordingLog()];
  const handle = async (delivery) => {
    await handler(delivery, times.push(clock.now()));
    if (--count === 0) agent.stop();
  };
  const agent = new Agent(client, handle, { stream: false, log, ...options });
  await agent.run({ handleSignals: false });
  return { gaps: times.slice(1).map((time, n) => Math.round(time - times[n])), warnings: log.warnings };
}

for (const count of [1, 20]) {
  test(`the wait doubles to five minutes, and ${count} events lose no attempt`, async () => {
    const fixture = createInbox(count);
    const handler = (_, call) => {
      if (call <= 8) throw new AggregateError([new TypeError(), new RangeError("down")]);
    };
    const { gaps, warnings } = await runUntilHandled(fixture, count, handler, { outageErrors: [RangeError] });
    assert.deepEqual(gaps.slice(0, 8), [5, 10, 20, 40, 80, 160, 300, 300]);
    assert.deepEqual(states(fixture), Array(count).fill("completed 1"));
    assert.match(warnings.join("\n"), /^An outage began .* Cause: RangeError: down\nThe outage ended .*$/);
  });
}

test("concurrent reports count once, and a handler from before the outage does not end it", async () => {
  const fixture = createInbox(6);
  const handler = async (_, call) => {
    await fixture.clock.sleep(call === 3 ? 1 : 0.1);
    if ([1, 2, 4].includes(call)) throw new Outage("down");
  };
  const { gaps } = await runUntilHandled(fixture, 6, handler, { concurrency: 3 });
  assert.deepEqual(gaps.slice(0, 4), [0, 0, 5, 10]);
});

test("another event is tried after a probe that fails, is skipped or asks", async () => {
  const fixture = createInbox(6);
  const { gaps } = await runUntilHandled(fixture, 6, async (delivery, call) => {
    if (call === 1) throw new Outage("down", 600);
    if (call === 2) throw new Error("bug");
    delivery.skipped = call === 3;
    if (call !== 4) return;
    delivery.onWait(1);
    await fixture.clock.sleep(100);
  });
  assert.deepEqual(gaps.slice(0, 4), [600, 5, 0, 5]);
});

for (const maxInFlight of [1, 100]) {
  test(`events that always report an outage block no others, with ${maxInFlight} in flight`, async () => {
    const fixture = createInbox(6);
    fixture.inbox.before = ({ path, body }) => {
      if (path.endsWith("/claim")) body.limit = Math.min(body.limit, maxInFlight);
    };
    const { gaps } = await runUntilHandled(fixture, 3, ({ event }) => {
      if (event.payload.n <= 3) throw new Outage("always", 3600);
    });
    assert.equal(gaps.filter((gap) => gap > 60).length, 3);
    assert.deepEqual(states(fixture), [...Array(3).fill("pending 0"), ...Array(3).fill("completed 1")]);
  });
}

test("untilEmpty throws if events remain because of an outage", async () => {
  for (const seconds of [600, null]) {
    const fixture = createInbox(12);
    const handler = async ({ event }) => {
      await fixture.clock.sleep(0.001);
      if (event.payload.n === 5) throw new Outage("down", seconds);
    };
    await assert.rejects(runUntilEmpty(fixture, handler), Outage);
    assert.equal(states(fixture).filter((state) => state === "pending 0").length, seconds ? 8 : 1);
  }
});

test("short runs get past events that always report an outage", async () => {
  const fixture = createInbox(5);
  const handler = ({ event }) => event.payload.n <= 2 && Promise.reject(new Outage("always", 600));
  for (let run = 0; run < 3; run += 1) await assert.rejects(runUntilEmpty(fixture, handler), Outage);
  assert.deepEqual(states(fixture), [...Array(2).fill("pending 0"), ...Array(3).fill("completed 1")]);
});

test("an invalid reason or wait is corrected", async () => {
  for (const [error, reason, wait] of [
    [new Outage(" ", 0), "No reason was given.", 5],
    [new Outage("a\nb\0", NaN), "a b\\u0000", 5],
    [new Outage("x".repeat(501), Infinity), `${"x".repeat(489)}[truncated]`, 3600],
    [new Outage("down", 1e-9), "down", 1],
  ]) {
    const fixture = createInbox(1);
    const { gaps } = await runUntilHandled(fixture, 1, (_, call) => call === 1 && Promise.reject(error));
    assert.deepEqual([settlements(fixture.inbox, "release")[0].outage, gaps], [{ reason }, [wait]]);
  }
});

test("outageErrors must be an array of error classes", () => {
  for (const outageErrors of [RangeError, ["RangeError"], [() => true], null]) {
    assert.throws(() => new Agent(createFixture().client, () => {}, { outageErrors }), /outageErrors must be/);
  }
});
