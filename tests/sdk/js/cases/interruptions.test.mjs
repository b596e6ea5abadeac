/** Once the SDK has interrupted a run, the handler cannot undo that. */
import assert from "node:assert/strict";
import { test } from "node:test";

import { Ack, Outage, Reject, Release, Turn } from "restante-agent";

import { createJob, HOUR, mustNotRun, runOnce, runUntilEmpty } from "./support.mjs";

const ignore = () => {};
const assertReleased = ({ row }, steps) =>
  assert.deepEqual([row.status, row.event.attempts, row.event.steps], ["pending", 0, steps]);

test("a restart sends every mail of a handler that catches the errors of its steps", async () => {
  const job = createJob();
  const mails = [];
  const handler = async ({ step }, agent) => {
    let sent = 0;
    for (let n = 0; n < 10; n += 1) {
      try {
        await step(`mail-${n}`, () => mails.push(n) === 3 && agent.stop());
        sent += 1;
      } catch {}
    }
    return { sent };
  };
  await runOnce(job, handler);
  assert.deepEqual([job.row.status, job.row.event.attempts, mails], ["pending", 0, [0, 1, 2]]);
  await runOnce(job, handler);
  assert.deepEqual([job.row.result, mails.length], [{ sent: 10 }, 10]);
});

test("a handler whose last step has finished completes during a shutdown", async () => {
  const job = createJob();
  await runOnce(job, ({ step }, agent) => step("last", () => agent.stop()).then(() => "done"));
  assert.equal(job.row.result, "done");
});

test("a job with too many steps does not complete with rows missing", async () => {
  const job = createJob();
  await runOnce(job, async ({ step }) => {
    for (let n = 0; n < 1020; n += 1) await step(`row-${n}`, () => n).catch(ignore);
  });
  assert.match(job.row.reason, /"row-1000".*1,000 steps/);
});

test("the first interruption decides the outcome, however the handler ends", async () => {
  for (const ending of [
    () => "fallback",
    () => new Ack(),
    () => new Turn({ ack: 1 }),
    () => new Release(),
    () => new Reject("other"),
    () => new Outage("down"),
    () => Promise.reject(new Error("wrapped")),
    ({ step }) => step("", mustNotRun),
    ({ step }) => step("next", mustNotRun),
    ({ ask }) => ask("review", "approvals", {}),
  ]) {
    const job = createJob();
    await runOnce(job, (delivery) => delivery.step("draft", () => new Map()).catch(() => ending(delivery)));
    assert.match(job.row.reason, /^step_invalid/);
  }
});

test("invalid arguments fail the attempt, and a repeated name rejects the event", async () => {
  for (const call of [
    ({ step }) => step("a", 5),
    ({ ask }) => ask("", "approvals", {}),
    ({ ask }) => ask("approvals", {}),
    ({ ask }) => ask("a", "approvals", "text"),
    ({ ask }) => ask("a", "approvals", {}, 5),
  ]) {
    const job = createJob();
    await runOnce(job, (delivery) => call(delivery).catch(ignore));
    assert.equal(job.row.error.code, "ConfigurationError");
  }
  const job = createJob();
  await runOnce(job, ({ step }) => step("a", () => 1).then(() => step("a", mustNotRun).catch(ignore)));
  assert.match(job.row.reason, /^name_reused: .*"a" is already/);
});

test("a step whose function was stopped saves nothing, even if it catches the error", async () => {
  for (const react of [
    ({ signal }) => signal.throwIfAborted(),
    () => Promise.reject(new Error("The provider's own error for an abort.")),
    async (delivery) => (async () => delivery.throwIfStopped())().catch(() => "partial"),
    ({ step }) => step("inner", mustNotRun).catch(() => "partial"),
    ({ ask }) => ask("review", "approvals", {}).catch(() => "partial"),
  ]) {
    const job = createJob();
    const handler = (delivery, agent) => {
      const work = async () => {
        agent.stop();
        await job.clock.sleep(HOUR, delivery.signal);
        return react(delivery);
      };
      return delivery.step("outer", work).catch(() => "done");
    };
    await runOnce(job, handler, { drainSeconds: 1 });
    assertReleased(job, undefined);
  }
});

test("other running steps finish and are saved after an interruption", async () => {
  const job = createJob();
  await runOnce(job, ({ step }) =>
    Promise.allSettled([
      step("slow", () => job.clock.sleep(600)),
      step("outer", () => step("inner", () => NaN).catch(ignore)),
    ]),
  );
  assert.deepEqual([job.row.status, job.row.event.steps], ["quarantined", { slow: null }]);
});

test("an endless loop of retries does not keep the outcome from being sent", async () => {
  for (const isNested of [false, true]) {
    for (const seconds of [0, 0.3, 30]) {
      const job = createJob();
      let tries = 0;
      const retry = async (step) => {
        for (; ; tries += 1) {
          try {
            await step(`try-${tries}`, () => NaN);
          } catch {
            if (seconds) await job.clock.sleep(seconds);
          }
        }
      };
      await runUntilEmpty(job, ({ step }) => (isNested ? step("outer", () => retry(step)) : retry(step)));
      assert.match(job.row.reason, /^step_invalid.*"try-0"/);
      await job.clock.sleep(HOUR);
      assert.ok(tries < (seconds ? 10 : 2000));
    }
  }
});

test("an interrupted handler cleans up before its event is released", async () => {
  const job = createJob();
  await runOnce(job, async ({ step }, agent) => {
    agent.stop();
    await Promise.allSettled([step("a", mustNotRun), step("b", mustNotRun)]);
    await job.clock.sleep(10);
    job.row.effects.push("cleanup");
  });
  assert.deepEqual(job.row.effects, ["cleanup", "release"]);
});
