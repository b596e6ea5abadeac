/** The steps of several jobs share a request, and neither delay nor fail each other. */
import assert from "node:assert/strict";
import { test } from "node:test";

import { createFixture, importLib, problem, requestBodies, runUntilEmpty } from "./support.mjs";

const { StepBatcher } = await importLib("step_batches");

/** Claim four events. The save of a step with the name "slow" never ends. */
async function createJobs() {
  const fetch = (url, options) =>
    options.body?.includes('"slow"') ? new Promise(() => {}) : inbox.fetch(url, options);
  const { inbox, client, clock } = createFixture({ fetch, maxRetries: 0 });
  const ids = [0, 1, 2, 3].map(() => inbox.publish());
  await client.claim();
  const batcher = new StepBatcher(client, clock);
  const save = (job, { name = "step", result = job, claimGeneration = 1, isOver = () => false } = {}) => {
    const steps = [{ name, result }];
    const group = { steps, bytes: JSON.stringify(steps).length };
    return batcher.send({ eventId: ids[job], claimGeneration, group }, isOver);
  };
  const listSteps = () => ids.map((id) => inbox.row(id).event.steps);
  return { inbox, clock, ids, save, listSteps };
}

test("a worker's jobs share requests", async () => {
  const fixture = createFixture();
  const ids = Array.from({ length: 8 }, () => fixture.inbox.publish());
  const handle = async ({ step, event }) => [await step("a", () => event.event_id), await step("b", () => 2)];
  await runUntilEmpty(fixture, handle, { concurrency: 8 });
  for (const id of ids) assert.deepEqual(fixture.inbox.row(id).event.steps, { a: id, b: 2 });
  assert.ok(fixture.inbox.count("/renew") < 8);
});

test("a lone step does not wait, and a slow request holds up no other job", async () => {
  const { clock, save } = await createJobs();
  const start = clock.now();
  await save(0);
  await save(1);
  assert.equal(clock.now(), start);
  save(2, { name: "slow" });
  await save(3);
  assert.ok(clock.now() - start < 0.02);
});

test("each step of a batch gets its own response", async () => {
  const { inbox, ids, save, listSteps } = await createJobs();
  inbox.row(ids[2]).cancel = true;
  const [, stale, cancelled, saved] = await Promise.allSettled([
    save(0),
    save(1, { claimGeneration: 7 }),
    save(2),
    save(3),
  ]);
  assert.equal(stale.reason.name, "StaleClaim");
  assert.deepEqual([cancelled.value.cancel_requested, saved.value.cancel_requested], [true, false]);
  assert.deepEqual(listSteps().slice(2), [{ step: 2 }, { step: 3 }]);
  assert.equal(inbox.count("/settle"), 1);
});

test("a batch has neither a large result nor an event twice", async () => {
  const { inbox, ids, save, listSteps } = await createJobs();
  await Promise.all([save(0), save(1), save(1, { name: "b" }), save(3), save(2, { result: "x".repeat(100_000) })]);
  assert.deepEqual(listSteps()[1], { step: 1, b: 1 });
  const batches = requestBodies(inbox, "settle").map(({ renew }) => renew.map(({ event_id }) => event_id));
  assert.deepEqual(batches, [[ids[1], ids[3]]]);
});

test("the steps of a job that ends before their turn are not sent", async () => {
  const { save, listSteps } = await createJobs();
  let isOver = false;
  save(0, { name: "slow" });
  const saving = save(1, { isOver: () => isOver });
  isOver = true;
  assert.deepEqual([await saving, listSteps()[1]], [null, undefined]);
});

test("a worker has at most six saves in flight, and renews its leases meanwhile", async () => {
  let [inFlight, most] = [0, 0];
  async function fetch(url, options) {
    if (options.body?.includes('"slow"')) {
      most = Math.max(most, ++inFlight);
      await fixture.clock.sleep(20);
      inFlight -= 1;
    }
    return fixture.inbox.fetch(url, options);
  }
  const fixture = createFixture({ fetch });
  const rows = Array.from({ length: 20 }, () => fixture.inbox.row(fixture.inbox.publish()));
  const handle = ({ step }) => step("slow", () => "x".repeat(60_000)).then(() => "done");
  await runUntilEmpty(fixture, handle, { concurrency: 20, leaseSeconds: 15 });
  assert.equal(most, 6);
  for (const { result, generation } of rows) assert.deepEqual([result, generation], ["done", 1]);
});

test("the steps of a failed batch are sent alone only if one of them may be the cause", async () => {
  for (const [reply, status] of [
    [problem(422, "validation-error"), "fulfilled"],
    [problem(500, "internal-error"), "fulfilled"],
    [{ status: 413, headers: { "content-type": "text/html" }, body: "<html>" }, "fulfilled"],
    [problem(503, "overloaded"), "rejected"],
  ]) {
    const { inbox, save } = await createJobs();
    inbox.before = ({ path }) => (path.endsWith("/settle") ? reply : undefined);
    const results = await Promise.allSettled([save(0), save(1), save(2)]);
    assert.deepEqual(
      results.map((result) => result.status),
      ["fulfilled", status, status],
    );
  }
});
