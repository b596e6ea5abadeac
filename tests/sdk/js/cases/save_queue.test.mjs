/** The steps of one run are saved in order, with one request at a time. */
import assert from "node:assert/strict";
import { test } from "node:test";
import { makeDelivery, runHandler } from "restante-agent/testing";

import { createFixture, createJob, problem, requestBodies, runOnce } from "./support.mjs";

const ROW = "restante:caught-errors-1";
const listNames = (body) => (body?.step ? [body.step] : (body?.steps ?? [])).map(({ name }) => name);
const listGroups = ({ inbox }) => requestBodies(inbox, "renew").map(listNames);
const fail = () => Promise.reject(new RangeError("no"));

/** Return a job whose server refuses every request that has the step `name`. */
function createRefusingJob(name) {
  const job = createJob();
  job.inbox.before = ({ body }) => (listNames(body).includes(name) ? problem(413, "payload-too-large") : null);
  return job;
}

test("a thousand parallel steps need ten requests, one after the other, and return once they are stored", async () => {
  let [inFlight, most] = [0, 0];
  async function fetch(url, options) {
    if (String(url).endsWith("/renew")) {
      most = Math.max(most, ++inFlight);
      await job.clock.sleep(0.5);
      inFlight -= 1;
    }
    return job.inbox.fetch(url, options);
  }
  const job = createJob(createFixture({ fetch }));
  const names = Array.from({ length: 1000 }, (_, index) => `row-${index}`);
  await runOnce(job, async ({ step }) => {
    const check = (name) => assert.equal(job.row.event.steps[name], name);
    await Promise.all(names.map((name) => step(name, () => name).then(check)));
  });
  const groups = listGroups(job);
  assert.deepEqual([job.row.status, most, groups.length, groups.flat()], ["completed", 1, 10, names]);
});

test("a group has at most 512 KiB, unless it is one step", async () => {
  const job = createJob();
  const sizes = Object.entries({ a: 200, b: 200, c: 200, d: 600 });
  await runOnce(job, async ({ step }) => {
    await Promise.all(sizes.map(([name, size]) => step(name, () => "x".repeat(size * 1024))));
  });
  assert.deepEqual(listGroups(job), [["a", "b"], ["c"], ["d"]]);
});

test("a refused result does not fail the others of its group", async () => {
  const job = createRefusingJob("b");
  await runOnce(job, ({ step }) => Promise.all(["a", "b", "c"].map((name) => step(name, () => 1))));
  assert.deepEqual(job.row.event.steps, { a: 1, c: 1 });
  assert.match(job.row.reason, /^step_too_large: .*"b"/);
});

test("neither does it in a unit test", async () => {
  const delivery = makeDelivery();
  const results = Object.entries({ a: 1, b: "x".repeat(2 ** 23), c: 1 });
  const handler = ({ step }) => Promise.all(results.map(([name, result]) => step(name, () => result)));
  await assert.rejects(runHandler(handler, delivery), { reason: /^step_too_large: .*"b"/ });
  assert.deepEqual(delivery.event.steps, { a: 1, c: 1 });
});

test("a result is stored only with the row of failures before it", async () => {
  for (const [refused, stored, status] of [
    [null, [ROW, "fallback", "slow"], "completed"],
    [ROW, [], "quarantined"],
  ]) {
    const job = createRefusingJob(refused);
    await runOnce(job, ({ step }) => {
      const slow = step("slow", () => job.clock.sleep(1));
      return Promise.all([slow, step("card", fail).catch(() => step("fallback", () => 1))]);
    });
    assert.deepEqual([Object.keys(job.row.event.steps ?? {}).sort(), job.row.status], [stored.sort(), status]);
    assert.equal(listGroups(job)[0][0], ROW);
  }
});
