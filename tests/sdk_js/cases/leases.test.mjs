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

/** The lease length: no planned renewal is due while a test runs. */
const HOUR = 3600;

/** Run `check(delivery)` as the handler of one event, and rethrow its error. */
async function whileHolding({ inbox, client }, check) {
  inbox.publish();
  let checked;
  const handler = async (delivery) => {
    checked = check(delivery);
    await checked.finally(() => agent.stop());
  };
  const agent = new Agent(client, handler, { stream: false, leaseSeconds: HOUR, log: recordingLog() });
  await agent.run({ handleSignals: false });
  await checked;
}

const aborted = ({ signal }) => new Promise((resolve) => signal.addEventListener("abort", resolve));

test("a lease that expired during a suspend stops the handler", async (t) => {
  const fixture = createSuspendFixture(t);
  await whileHolding(fixture, async (delivery) => {
    fixture.machine.suspend(2 * HOUR);
    assert.equal(delivery.leaseRemainingMs, 0);
    await aborted(delivery);
    assert.match(delivery.stopReason, /^lease_/);
  });
});

test("the handler stops after a suspend while the renewal hangs", async (t) => {
  const fixture = createSuspendFixture(t);
  await whileHolding(fixture, async (delivery) => {
    fixture.machine.hangs = aborted(delivery);
    fixture.machine.suspend(2 * HOUR);
    await fixture.machine.hangs;
    fixture.machine.hangs = false;
    assert.equal(delivery.stopReason, "lease_expired");
  });
});

test("a lease that expired only locally is released once the server is reachable", async (t) => {
  const { machine, inbox, client } = createSuspendFixture(t);
  const eventId = inbox.publish();
  const handler = async (delivery) => {
    if (delivery.generation > 1) return "done";
    inbox.before = ({ path }) => {
      if (path.endsWith("/release") || path.endsWith("/claim")) inbox.before = () => null;
      return path === "/oauth/token" ? null : { status: 502, body: "<html>" };
    };
    machine.wall = 2 * HOUR;
    await aborted(delivery);
    delivery.throwIfStopped();
  };
  const agent = new Agent(client, handler, { stream: false, leaseSeconds: HOUR, log: recordingLog() });
  await agent.run({ untilEmpty: true, handleSignals: false });
  assert.deepEqual([inbox.row(eventId).result, inbox.count("/release")], ["done", 2]);
});

for (const step of [2 * HOUR, -2 * HOUR, 60]) {
  test(`a wall clock step of ${step} s renews the lease and keeps it`, async (t) => {
    const fixture = createSuspendFixture(t);
    await whileHolding(fixture, async (delivery) => {
      fixture.machine.wall = step;
      const renewed = () => fixture.inbox.count("/renew") && delivery.leaseRemainingMs > (HOUR - 50) * 1000;
      while (!renewed() && delivery.stopReason === null) await new Promise(setImmediate);
      assert.equal(delivery.stopReason, null);
    });
  });
}
