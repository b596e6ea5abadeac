/** Lease renewal, lost leases and cancellation, including across a suspend or a step of the wall clock. */
import assert from "node:assert/strict";
import { test } from "node:test";

import { Agent } from "restante-agent";

import {
  createFixture,
  createSuspendFixture,
  networkFailure,
  problem,
  recordingLog,
  runUntilEmpty,
  settlements,
} from "./support.mjs";

test("a lease is renewed with its progress before half of it has passed", async () => {
  const fixture = createFixture();
  const eventId = fixture.inbox.publish();
  await runUntilEmpty(fixture, async (delivery) => {
    delivery.report({ step: 1 });
    await fixture.clock.sleep(200);
  });
  const row = fixture.inbox.row(eventId);
  assert.equal(row.status, "completed");
  assert.deepEqual(row.progress, { step: 1 });
  const times = fixture.inbox.requests.filter(({ path }) => /renew|claim$/.test(path)).map(({ at }) => at);
  for (const [index, at] of times.slice(1).entries()) assert.ok(at - times[index] < 30, `${at - times[index]} s`);
  assert.ok(row.effects.filter((effect) => effect === "renew").length >= 6);
});

test("several leases are renewed in one request, which is retried in time", async () => {
  const fixture = createFixture();
  for (let n = 0; n < 3; n += 1) fixture.inbox.publish();
  let failures = 2;
  fixture.inbox.before = ({ path }) => (path.endsWith("/settle") && failures-- > 0 ? problem(503, "overloaded") : null);
  const { summary } = await runUntilEmpty(fixture, () => fixture.clock.sleep(40), { concurrency: 3 });
  assert.equal(summary.acked, 3);
  const renewals = fixture.inbox.requests.filter(({ path }) => path.endsWith("/settle"));
  assert.ok(renewals.length >= 3 && renewals[2].at - 1000 < 30);
  assert.equal(renewals[0].body.renew.length, 3);
});

test("a lost lease aborts the handler, and nothing is settled", async () => {
  const fixture = createFixture();
  const eventId = fixture.inbox.publish();
  fixture.inbox.before = ({ path }) => {
    if (path.endsWith("/renew")) fixture.inbox.row(eventId).status = "cancelled";
    return null;
  };
  const reasons = [];
  const { summary } = await runUntilEmpty(fixture, async ({ signal }) => {
    await fixture.clock.sleep(100, signal);
    reasons.push(signal.reason.reason);
    signal.throwIfAborted();
  });
  assert.deepEqual(reasons, ["lease_lost"]);
  assert.equal(summary.stopped, 1);
  assert.deepEqual(fixture.inbox.row(eventId).effects, []);
});

test("a lease that cannot be renewed expires by the local clock", async () => {
  const fixture = createFixture();
  fixture.inbox.publish();
  fixture.inbox.before = ({ path }) => (path.endsWith("/renew") ? networkFailure() : null);
  const reasons = [];
  await runUntilEmpty(fixture, async (delivery) => {
    if (reasons.length) return;
    await fixture.clock.sleep(1000, delivery.signal);
    reasons.push([delivery.stopReason, fixture.clock.now()]);
    delivery.throwIfStopped();
  });
  assert.equal(reasons[0][0], "lease_expired");
  assert.ok(reasons[0][1] >= 1060 && reasons[0][1] < 1066);
});

test("a cancellation aborts the handler, and the event is released without an error", async () => {
  const fixture = createFixture();
  const eventId = fixture.inbox.publish();
  fixture.inbox.row(eventId).cancel = true;
  const { summary } = await runUntilEmpty(fixture, async (delivery) => {
    if (delivery.generation > 1) return;
    await fixture.clock.sleep(1000, delivery.signal);
    delivery.throwIfStopped();
  });
  assert.equal(summary.released, 1);
  assert.equal(settlements(fixture.inbox, "release")[0].error, undefined);
});

const HOUR = 3600;

/** Run `check(delivery)` as the handler of one event, and rethrow its error. */
async function whileHolding({ inbox, client }, check, leaseSeconds = HOUR) {
  inbox.publish();
  let checked;
  const handler = async (delivery) => {
    checked = check(delivery);
    await checked.finally(() => agent.stop());
  };
  const agent = new Agent(client, handler, { stream: false, leaseSeconds, log: recordingLog() });
  await agent.run({ handleSignals: false });
  await checked;
}

const aborted = ({ signal }) => new Promise((resolve) => signal.addEventListener("abort", resolve));

test("a handler goes on under a resumed lease after a suspend", async (t) => {
  const fixture = createSuspendFixture(t);
  await whileHolding(fixture, async (delivery) => {
    fixture.machine.suspend(2 * HOUR);
    while (delivery.generation === 1 && delivery.stopReason === null) await new Promise(setImmediate);
    assert.deepEqual([delivery.generation, delivery.stopReason], [2, null]);
    delivery.run = { turns: 1 };
    assert.deepEqual(delivery.unsentRun, { turns: 1, sinceGeneration: 1 });
  });
});

test("the handler stops after a suspend while the renewal hangs", async (t) => {
  const fixture = createSuspendFixture(t);
  const check = async (delivery) => {
    fixture.machine.hangs = true;
    fixture.machine.suspend(2 * HOUR);
    await aborted(delivery);
    fixture.machine.hangs = false;
    assert.equal(delivery.stopReason, "lease_expired");
  };
  await whileHolding(fixture, check, 20);
});

test("a handler that is stopped while the server is unreachable uses no attempt", async (t) => {
  const { machine, inbox, client } = createSuspendFixture(t);
  const row = inbox.row(inbox.publish());
  const handler = async (delivery) => {
    if (delivery.generation > 1) return agent.stop();
    inbox.before = networkFailure;
    machine.suspend(2 * HOUR);
    await aborted(delivery);
    inbox.before = () => null;
    delivery.throwIfStopped();
  };
  const agent = new Agent(client, handler, { stream: false, leaseSeconds: HOUR, log: recordingLog() });
  await agent.run({ handleSignals: false });
  assert.deepEqual([row.status, row.event.attempts], ["completed", 1]);
});

test("a wait reads the result again after a suspend", async (t) => {
  const { machine, inbox, client } = createSuspendFixture(t);
  const replies = [{ status: "quarantined", resumable: true }, null, { status: "completed", result: 42 }];
  inbox.before = ({ path }) => {
    if (!path.includes("/events/")) return null;
    machine.suspend(HOUR);
    return { status: 200, body: { event_id: "evt_1", ...(replies.shift() ?? networkFailure()) } };
  };
  assert.equal(await client.waitForResult("evt_1", { timeout: 600, project: "demo" }), 42);
});

test("denied access stops a handler within 20 seconds, however long its lease is", async () => {
  const fixture = createFixture();
  fixture.inbox.publish();
  fixture.inbox.before = ({ path }) => (path.endsWith("/renew") ? problem(401, "unauthenticated") : null);
  const stops = [];
  const handler = async (delivery) => {
    await fixture.clock.sleep(HOUR, delivery.signal);
    stops.push([delivery.stopReason, fixture.clock.now() - 1000]);
  };
  await runUntilEmpty(fixture, handler, { leaseSeconds: 43_200 });
  assert.deepEqual(stops, [["access_denied", 20]]);
});

for (const step of [2 * HOUR, -2 * HOUR, 60]) {
  test(`a wall clock step of ${step} s renews the lease and keeps it`, async (t) => {
    const fixture = createSuspendFixture(t);
    await whileHolding(fixture, async (delivery) => {
      fixture.machine.wall = step;
      const hasAsked = () => fixture.inbox.count("/renew") || fixture.inbox.count("/claim") > 1;
      const renewed = () => hasAsked() && delivery.leaseRemainingMs > (HOUR - 50) * 1000;
      while (!renewed() && delivery.stopReason === null) await new Promise(setImmediate);
      assert.equal(delivery.stopReason, null);
    });
  });
}

test("a changed run is sent with one renewal and with the settlement", async () => {
  const fixture = createFixture();
  fixture.inbox.publish();
  await runUntilEmpty(fixture, async (delivery) => {
    assert.throws(() => (delivery.run = { costUsd: NaN }), /run.costUsd must be a number/);
    assert.throws(() => (delivery.run = { cost: 1 }), /not cost/);
    delivery.run = { step: "x".repeat(300), turns: 1 };
    await fixture.clock.sleep(100);
    delivery.run = { turns: 2 };
  });
  const runs = fixture.inbox.requests.flatMap(({ body }) => (body?.ack?.[0] ?? body)?.run ?? []);
  assert.deepEqual(runs, [{ step: "x".repeat(200), turns: 1 }, { turns: 2 }]);
});
