/** Prefetching and batched settlements: the claim limit, releases of unstarted events, and failures of a batch. */
import assert from "node:assert/strict";
import { test } from "node:test";

import { Agent, Reject, Release } from "restante-agent";

import {
  createFixture,
  createSuspendFixture,
  importLib,
  networkFailure,
  problem,
  recordingLog,
  requestBodies,
  runUntilEmpty,
  settlements,
  settlementsIn,
} from "./support.mjs";

const { MemoryState } = await importLib("state");
/** Return a fixture whose inbox has `count` events, numbered from 1. `fields` maps a number to that event's fields. */
function createBacklog(count, fields = {}, options = {}) {
  const fixture = createFixture(options);
  const ids = Array.from({ length: count }, (_, index) => fixture.inbox.publish(fields[index + 1]));
  return { ...fixture, row: (n) => fixture.inbox.row(ids[n - 1]) };
}

const limits = ({ inbox }) => requestBodies(inbox, "claim").map(({ limit, prefetch = 0 }) => limit + prefetch);
const numberOf = ({ event_id }) => Number(event_id.slice("evt_".length));
const released = ({ inbox }) => settlements(inbox, "release").map(numberOf);

/** Return the first request that settles event `n` with `operation`. */
const requestFor = ({ inbox }, operation, n) =>
  inbox.requests.find(({ body }) => body?.[operation]?.some((item) => numberOf(item) === n));

test("the limit doubles up to 250, and acks travel with the claims", async () => {
  const fixture = createBacklog(755);
  const seen = [];
  const { summary } = await runUntilEmpty(fixture, ({ event }) => void seen.push(event.payload.n));
  assert.deepEqual(limits(fixture).slice(0, 10), [1, 2, 4, 8, 16, 32, 64, 128, 250, 250]);
  assert.ok(seen.every((n, index) => n === index + 1));
  assert.deepEqual([summary.claimed, summary.acked], [755, 755]);
  assert.equal(fixture.inbox.count("/ack") + fixture.inbox.count("/settle"), 0);
});

for (const [name, seconds, options, expected] of [
  ["the limit is capped by the measured handler time", 0.012, {}, 4],
  ["a slow handler claims one event at a time", 0.2, {}, 1],
  ["prefetch: false claims one event at a time", 0, { prefetch: false }, 1],
]) {
  test(name, async () => {
    const fixture = createBacklog(30);
    await runUntilEmpty(fixture, () => void (fixture.clock.seconds += seconds), options);
    assert.equal(Math.max(...limits(fixture)), expected);
    assert.deepEqual(released(fixture), []);
  });
}

test("prefetching runs no more handlers at once than concurrency allows", async () => {
  const fixture = createBacklog(100);
  let [running, most] = [0, 0];
  const handler = async () => {
    most = Math.max(most, (running += 1));
    await fixture.clock.sleep(0.001);
    running -= 1;
  };
  const { summary } = await runUntilEmpty(fixture, handler, { concurrency: 3 });
  assert.deepEqual([limits(fixture)[0], most, summary.acked], [3, 3, 100]);
  assert.ok(Math.max(...limits(fixture)) > 3);
});

test("fast handlers in several slots share full claims", async () => {
  const fixture = createBacklog(1500);
  await runUntilEmpty(fixture, () => fixture.clock.sleep(0.0001), { concurrency: 10 });
  const afterWarmUp = limits(fixture).slice(limits(fixture).indexOf(250));
  assert.deepEqual(afterWarmUp.slice(0, 4), [250, 250, 250, 250]);
  assert.ok(fixture.inbox.count("/claim") < 16, `${limits(fixture)}`);
});

// In the following tests, the fourth claim returns events 8 to 15.

test("a slow handler delays neither earlier acks nor the events behind it", async () => {
  const fixture = createBacklog(15);
  const start = fixture.clock.now();
  const { summary } = await runUntilEmpty(fixture, ({ event }) => event.payload.n === 10 && fixture.clock.sleep(5));
  assert.ok(requestFor(fixture, "ack", 9).at - start < 0.1);
  assert.ok(requestFor(fixture, "release", 15).at - start < 0.11);
  assert.deepEqual(released(fixture), [11, 12, 13, 14, 15]);
  assert.equal(limits(fixture)[4], 1);
  assert.deepEqual([summary.claimed, summary.acked, fixture.row(15).event.attempts], [15, 15, 1]);
});

test("handlers that never yield to timers delay neither acks nor releases", async () => {
  const fixture = createBacklog(15);
  const { fetch } = fixture.client.core;
  fixture.clock.sleep = (_seconds, signal) => new Promise((resolve) => signal.addEventListener("abort", resolve));
  fixture.client.core.fetch = (...args) => new Promise(setImmediate).then(() => fetch(...args));
  const statusOfEight = {};
  await runUntilEmpty(fixture, ({ event: { payload } }) => {
    statusOfEight[payload.n] = fixture.row(8).status;
    fixture.clock.seconds += { 9: 0.08, 10: 0.03 }[payload.n] ?? 0;
  });
  assert.deepEqual([statusOfEight[9], statusOfEight[10]], ["claimed", "completed"]);
  assert.deepEqual(released(fixture), [11, 12, 13, 14, 15]);
});

test("a worker with nothing else to do acks at once", async () => {
  const fixture = createBacklog(2); // The second claim is not full, so no third claim is due.
  const start = fixture.clock.now();
  fixture.inbox.after = ({ body }, reply) => {
    if (body?.ack?.some((item) => numberOf(item) === 2)) agent.stop();
    return reply;
  };
  const agent = new Agent(fixture.client, () => null, { stream: false, concurrency: 5, log: recordingLog() });
  await agent.run({ handleSignals: false });
  assert.deepEqual([requestFor(fixture, "ack", 2).at, fixture.inbox.count("/settle")], [start, 1]);
});

test("an ack does not wait for a claim that is in progress", async () => {
  const fixture = createBacklog(2);
  const { fetch } = fixture.client.core;
  const start = fixture.clock.now();
  fixture.client.core.fetch = async (url, init) => {
    if (url.endsWith("/claim") && fixture.inbox.count("/claim") === 1) await fixture.clock.sleep(10);
    return fetch(url, init);
  };
  await runUntilEmpty(fixture, ({ event }) => fixture.clock.sleep(event.payload.n), { concurrency: 2 });
  assert.ok(requestFor(fixture, "ack", 2).at - start < 2.1);
});

test("a claim whose claimable count is a lower bound is followed by another claim at once", async () => {
  const fixture = createBacklog(5);
  const start = fixture.clock.now();
  fixture.inbox.before = ({ body }) => void (body?.limit && (body.prefetch = 0)); // As if a page held only one event.
  const handler = ({ event }) => event.payload.n === 5 && agent.stop();
  const agent = new Agent(fixture.client, handler, { stream: false, log: recordingLog() });
  await agent.run({ handleSignals: false });
  assert.equal(requestFor(fixture, "ack", 5).at, start);
});

test("stop acks the finished events and releases the unstarted ones", async () => {
  const fixture = createBacklog(15);
  const handler = ({ event }) => event.payload.n === 10 && agent.stop();
  const agent = new Agent(fixture.client, handler, { stream: false, log: recordingLog() });
  assert.equal((await agent.run({ handleSignals: false })).acked, 10);
  assert.deepEqual(released(fixture), [11, 12, 13, 14, 15]);
  assert.deepEqual([fixture.row(11).status, fixture.row(11).event.attempts], ["pending", 0]);
});

test("a prefetched event does not start after its lease has run out", async () => {
  const fixture = createBacklog(15);
  const generations = [];
  await runUntilEmpty(fixture, ({ event, generation }) => {
    generations.push(generation);
    if (event.payload.n === 9) fixture.clock.seconds += 3600;
  });
  assert.deepEqual(generations, [...Array(9).fill(1), ...Array(6).fill(3)]); // Resumed, released and claimed again.
});

test("an event does not start if its lease ran out while a suspend delayed the claim's response", async (t) => {
  const fixture = createSuspendFixture(t);
  fixture.inbox.publish();
  fixture.inbox.after = ({ path }, reply) => {
    if (path.endsWith("/claim")) fixture.machine.suspend(3600);
    return reply;
  };
  const generations = [];
  await runUntilEmpty(fixture, ({ generation }) => void generations.push(generation));
  assert.deepEqual(generations, [3]);
});

test("a claim's limit is the number of free slots, and the rest is its prefetch", async () => {
  const fixture = createBacklog(7);
  await runUntilEmpty(fixture, () => null);
  const sizes = requestBodies(fixture.inbox, "claim").map(({ limit, prefetch }) => `${limit}+${prefetch}`);
  assert.deepEqual(sizes.slice(0, 3), ["1+0", "1+1", "1+3"]);
});

test("a repeated claim starts all events of its first limit, although fewer slots are free", async () => {
  const fixture = createBacklog(1);
  let asking;
  fixture.inbox.after = ({ body }, reply) => {
    if (!body?.claim_id || fixture.inbox.count("/claim") !== 2) return reply;
    asking.onWait(-1); // The handler resumes, so its extra slot is gone.
    return networkFailure();
  };
  const handler = (delivery) => {
    if (!asking) {
      asking = delivery;
      asking.onWait(1);
      for (let n = 0; n < 3; n += 1) fixture.inbox.publish();
    }
    return fixture.clock.sleep(10);
  };
  await runUntilEmpty(fixture, handler, { concurrency: 3 });
  const [, lost, repeated] = requestBodies(fixture.inbox, "claim");
  assert.deepEqual([repeated.claim_id, lost.limit, repeated.limit, released(fixture)], [lost.claim_id, 3, 3, []]);
});

test("a prefetched event is not forgotten while the handlers wait for other agents", async () => {
  const fixture = createBacklog(5); // The second claim starts events 3 and 4.
  const handler = async (delivery) => {
    if (![3, 4].includes(delivery.event.payload.n)) return;
    delivery.onWait(1);
    await fixture.clock.sleep(5);
    agent.stop();
  };
  const agent = new Agent(fixture.client, handler, { stream: false, concurrency: 2, log: recordingLog() });
  await agent.run({ handleSignals: false });
  assert.equal(fixture.row(5).status, "completed");
});

test("an event that was released before is released with a delay after a suspend", async (t) => {
  const fixture = createSuspendFixture(t);
  fixture.inbox.row(fixture.inbox.publish()).generation = 1;
  fixture.inbox.after = ({ path }, reply) => {
    if (path.endsWith("/claim")) fixture.machine.suspend(3600);
    return reply;
  };
  await runUntilEmpty(fixture, () => null);
  assert.ok(settlements(fixture.inbox, "release")[0].delay_seconds > 0);
});

test("an outcome that causes an internal error does not block its batch", async () => {
  const fixture = createBacklog(15);
  const isBad = (item) => numberOf(item) === 10 && item.claim_generation === 1;
  fixture.inbox.before = (request) =>
    fixture.inbox.requests.length < 50 && request.body?.ack?.some(isBad) ? problem(500, "internal-error") : null;
  const { summary } = await runUntilEmpty(fixture, () => null);
  assert.deepEqual([summary.acked, fixture.inbox.count("/settle")], [15, 1]);
});

test("an event that was released before is released with a delay", async () => {
  const fixture = createBacklog(15);
  fixture.row(15).generation = 1;
  await runUntilEmpty(fixture, ({ event }) => event.payload.n === 13 && fixture.clock.sleep(1));
  const delays = settlements(fixture.inbox, "release").map(({ delay_seconds }) => delay_seconds > 0);
  assert.deepEqual(delays, [false, true]);
});

test("batches stay within the server's limits on size and count", async () => {
  for (const [count, result, concurrency] of [
    [60, "é".repeat(5000), 1],
    [1100, null, 1000],
  ]) {
    const fixture = createBacklog(count);
    const { summary } = await runUntilEmpty(fixture, () => result, { concurrency });
    assert.equal(summary.acked, count);
    for (const { body } of fixture.inbox.requests.filter((request) => request.body?.ack))
      assert.ok(Buffer.byteLength(JSON.stringify(body)) <= 64 * 1024 && body.ack.length < 1000);
    assert.equal(fixture.inbox.count("/ack"), 0);
  }
});

test("a stale claim and an invalid outcome affect only their own events", async () => {
  const fixture = createBacklog(15);
  fixture.inbox.before = (request) =>
    settlementsIn(request, "ack").some(({ result }) => result === "bad") ? problem(400, "malformed-json") : null;
  const { summary } = await runUntilEmpty(fixture, ({ event: { payload } }) => {
    if (payload.n === 5) fixture.row(5).status = "cancelled";
    return payload.n === 10 ? "bad" : "good";
  });
  assert.deepEqual([summary.acked, summary.stale, summary.rejected], [13, 1, 1]);
  assert.match(fixture.row(10).reason, /^result_invalid/);
});

test("after a lost response, the claim keeps its claim_id and each outcome counts once", async () => {
  const fixture = createBacklog(15);
  fixture.inbox.after = ({ body }, reply) => (body?.claim_id && body.reject ? networkFailure() : reply);
  const outcomes = { 5: new Reject("no"), 6: new Release({ delaySeconds: 1000 }) };
  const { summary } = await runUntilEmpty(fixture, ({ event }) => outcomes[event.payload.n]);
  const [lost, repeated] = requestBodies(fixture.inbox, "claim")
    .filter(({ resume }) => !resume)
    .slice(3);
  assert.equal(repeated.claim_id, lost.claim_id);
  assert.deepEqual([summary.claimed, summary.acked, summary.rejected, summary.released], [15, 13, 1, 1]);
  assert.equal(fixture.row(15).generation, 1);
});

test("the results in a 410 response settle their events", async () => {
  const fixture = createBacklog(3);
  await fixture.state.reset({ cursor: 0, epoch: "ep_1" });
  const { summary, log } = await runUntilEmpty(fixture, () => void (fixture.inbox.epoch = "ep_2"));
  assert.match(log.warnings[0], /Continuing from the server's current state/);
  assert.deepEqual([summary.acked, settlements(fixture.inbox, "ack").length], [3, 3]);
});

test("outcomes wait for the Retry-After of the claim that carried them", async () => {
  const fixture = createBacklog(1);
  const start = fixture.clock.now();
  fixture.inbox.before = ({ body }) =>
    body?.claim_id && body.ack ? problem(429, "rate-limited", {}, { "retry-after": "7" }) : null;
  assert.equal((await runUntilEmpty(fixture, () => null)).summary.acked, 1);
  assert.ok(fixture.inbox.requests.find(({ path }) => path.endsWith("/settle")).at - start >= 7);
});

test("each result is recorded before the next handler, and synced once before its batch is sent", async () => {
  const steps = [];
  const state = new MemoryState();
  state.add = async () => steps.push("add");
  state.sync = async () => steps.push("sync");
  const fixture = createBacklog(3, {}, { state });
  fixture.inbox.before = ({ body }) => void (body?.ack && steps.push("send"));
  await runUntilEmpty(fixture, () => void steps.push("run"));
  assert.equal(steps.join(" "), "run add sync send run add run add sync send");
});
