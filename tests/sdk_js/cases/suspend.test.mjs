/** Leases, tokens and pauses across a suspend of the machine and across steps of the wall clock. */
import assert from "node:assert/strict";
import { test } from "node:test";

import { Agent, Client } from "restante-agent";

import { AGENT, FakeInbox, inside, quiet } from "./fake.mjs";

/** The lease length: no planned renewal is due while a test runs. */
const HOUR = 3600;

/** A client on the system clock. `machine` moves Date.now and the server's clock, but never performance.now. */
function setUp(t) {
  const realNow = Date.now;
  const machine = { wall: 0, server: 0, hangs: false };
  machine.suspend = (seconds) => Object.assign(machine, { wall: seconds, server: seconds });
  t.mock.method(Date, "now", () => realNow() + machine.wall * 1000);
  const inbox = new FakeInbox({ now: () => performance.now() / 1000 + machine.server });
  const hang = (signal) => new Promise((_, reject) => machine.hangs.then(() => reject(signal.reason)));
  const fetch = (url, init) => (machine.hangs ? hang(init.signal) : inbox.fetch(url, init));
  const client = new Client({ url: "http://localhost:8000", clientId: AGENT, clientSecret: "s", state: "memory", fetch });
  return { machine, inbox, client };
}

/** Runs `check(delivery)` as the handler of one event and passes on what it throws. */
async function whileHolding({ inbox, client }, check) {
  inbox.publish();
  let checked;
  const handler = async (delivery) => {
    checked = check(delivery);
    await checked.finally(() => agent.stop());
  };
  const agent = new Agent(client, handler, { stream: false, leaseSeconds: HOUR, log: quiet() });
  await agent.run({ handleSignals: false });
  await checked;
}

const aborted = ({ signal }) => new Promise((resolve) => signal.addEventListener("abort", resolve));

test("a lease that expired during a suspend stops the handler", async (t) => {
  const there = setUp(t);
  await whileHolding(there, async (delivery) => {
    there.machine.suspend(2 * HOUR);
    assert.equal(delivery.leaseRemainingMs, 0);
    await aborted(delivery);
    assert.match(delivery.stopReason, /^lease_/);
  });
});

test("the handler stops after a suspend while the renewal hangs", async (t) => {
  const there = setUp(t);
  await whileHolding(there, async (delivery) => {
    there.machine.hangs = aborted(delivery);
    there.machine.suspend(2 * HOUR);
    await there.machine.hangs;
    there.machine.hangs = false;
    assert.equal(delivery.stopReason, "lease_expired");
  });
});

test("a lease that was only presumed lost is released once the server is reachable", async (t) => {
  const { machine, inbox, client } = setUp(t);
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
  const agent = new Agent(client, handler, { stream: false, leaseSeconds: HOUR, log: quiet() });
  await agent.run({ untilEmpty: true, handleSignals: false });
  assert.deepEqual([inbox.row(eventId).result, inbox.count("/release")], ["done", 2]);
});

for (const step of [2 * HOUR, -2 * HOUR, 60]) {
  test(`a wall clock step of ${step} s renews the lease and keeps it`, async (t) => {
    const there = setUp(t);
    await whileHolding(there, async (delivery) => {
      there.machine.wall = step;
      const renewed = () => there.inbox.count("/renew") && delivery.leaseRemainingMs > (HOUR - 50) * 1000;
      while (!renewed() && delivery.stopReason === null) await new Promise(setImmediate);
      assert.equal(delivery.stopReason, null);
    });
  });
}

test("a token that expired during a suspend is not sent", async (t) => {
  const { machine, inbox, client } = setUp(t);
  await client.stats();
  machine.suspend(HOUR);
  await client.stats();
  assert.equal(inbox.tokens, 2);
});

test("pauses and stream timeouts count the suspend", async (t) => {
  const { machine } = setUp(t);
  const { systemClock } = await inside("clock");
  const until = systemClock.now() + HOUR;
  const pause = systemClock.sleep(HOUR);
  machine.suspend(2 * HOUR);
  await pause;
  assert.ok(systemClock.now() > until);
});
