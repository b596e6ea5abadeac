/** Saved steps: the rules of delivery.step(), and how a worker saves results. */
import assert from "node:assert/strict";
import { test } from "node:test";

import { ConfigurationError, Reject, Release } from "restante-agent";
import { makeDelivery } from "restante-agent/testing";

import {
  createFixture,
  createJob,
  createSuspendFixture,
  HOUR,
  mustNotRun,
  networkFailure,
  problem,
  requestBodies,
  runOnce,
  runUntilEmpty,
  settlements,
  stoppedBy,
} from "./support.mjs";

test("a first run and a later run get the same result, in their own copies", async () => {
  const results = [
    [undefined, null],
    [
      { createdAt: new Date(0), id: 2n ** 60n, small: 1n, missing: undefined },
      { createdAt: "1970-01-01T00:00:00.000Z", id: 2n ** 60n, small: 1 },
    ],
  ];
  for (const name of ["draft", "__proto__", "constructor", "toJSON", "🎈".repeat(100)]) {
    for (const [returned, expected] of results) {
      const first = makeDelivery();
      const result = await first.step(name, async () => returned);
      assert.deepEqual(result, expected);
      if (result) result.small = 2;
      const { step, event } = makeDelivery({}, { steps: first.event.steps });
      const saved = await step(name, mustNotRun);
      assert.deepEqual(saved, expected);
      if (saved) saved.small = 2;
      assert.deepEqual(Object.entries(event.steps), [[name, expected]]);
    }
  }
});

test("an invalid name or function is refused", async () => {
  for (const name of [undefined, 5, "", "x".repeat(101), "\ud800"]) {
    await assert.rejects(makeDelivery().step(name, mustNotRun), ConfigurationError);
  }
  await assert.rejects(makeDelivery({}, { steps: { a: 1 } }).step("a", Promise.resolve()), /must be a function/);
  assert.throws(() => makeDelivery({}, { steps: ["a"] }), ConfigurationError);
});

test("a name is used once in a run, unless its function has thrown", async () => {
  for (const name of ["finished", "saved", "running"]) {
    const { step } = makeDelivery({}, { steps: { saved: 1 } });
    await assert.rejects(
      step("finished", () => Promise.reject(new RangeError())),
      RangeError,
    );
    await Promise.all([step("finished", () => 1), step("saved", mustNotRun)]);
    step("running", () => new Promise(() => {})).catch(() => {});
    await assert.rejects(step(name, mustNotRun), /item's ID.*list in a step/);
  }
});

test("saved and running steps count towards the limit of 1,000, and failed steps do not", async () => {
  const steps = Object.fromEntries(Array.from({ length: 999 }, (_, n) => [`saved-${n}`, n]));
  const { step } = makeDelivery({}, { steps });
  await assert.rejects(
    step("failing", () => Promise.reject(new RangeError())),
    RangeError,
  );
  step("last", () => new Promise(() => {})).catch(() => {});
  assert.equal(await step("saved-998", mustNotRun), 998);
  await assert.rejects(step("another", mustNotRun), { reason: /at most 1,000 steps/ });
});

test("a step does not read or copy the earlier ones", async () => {
  const { step, event } = makeDelivery({}, { steps: { earlier: 1 } });
  await step("first", () => 1);
  event.steps = new Proxy(event.steps, { ownKeys: mustNotRun });
  assert.equal(await step("second", () => 2), 2);
});

test("a step carries the run report, so that a crash loses no cost", async () => {
  const job = createJob();
  await runOnce(job, (delivery) =>
    delivery.step("draft", () => {
      delivery.run = { costUsd: 1 };
    }),
  );
  assert.deepEqual(requestBodies(job.inbox, "renew")[0].run, { cost_usd: 1 });
});

test("a saved step restarts the counts of attempts and releases", async () => {
  const job = createJob();
  Object.assign(job.row, { generation: 9 }).event.attempts = 4;
  await runOnce(job, async (delivery) => {
    assert.equal(delivery.attempts, 5);
    await delivery.step("a", () => 1);
    assert.deepEqual([delivery.attempts, delivery.max_attempts], [1, 5]);
    return new Release();
  });
  job.row.due = 0;
  await runOnce(job, () => new Release());
  assert.deepEqual(
    settlements(job.inbox, "release").map(({ delay_seconds }) => delay_seconds),
    [1, 1],
  );
});

test("a stopped handler gets its saved results, but starts no step", async () => {
  const { step } = makeDelivery({}, { steps: { saved: 1 }, stopReason: "shutdown" });
  assert.equal(await step("saved", mustNotRun), 1);
  await assert.rejects(step("new", mustNotRun), stoppedBy("shutdown"));
});

test("a result that is not JSON is not quoted in the reason", async (t) => {
  t.mock.method(console, "warn", () => {});
  const cycle = {};
  cycle.secret = cycle;
  for (const value of [() => {}, new Map(), new Set(), NaN, cycle]) {
    const { step, event } = makeDelivery();
    const thrown = await step("draft", () => ({ secret: value })).catch((error) => error);
    assert.ok(thrown instanceof Reject);
    assert.match(thrown.reason, /^step_invalid: .*"draft"/);
    assert.doesNotMatch(thrown.reason, /secret/);
    assert.equal(event.steps, undefined);
  }
  await assert.rejects(
    makeDelivery().step("outcome", () => new Release()),
    Reject,
  );
});

test("a test delivery applies the server's limit to all results together", async () => {
  const { step } = makeDelivery({}, { steps: { earlier: "x".repeat(7 * 2 ** 20) } });
  assert.equal(await step("small", () => 1), 1);
  const thrown = await step("draft", () => "x".repeat(2 ** 20)).catch((error) => error);
  assert.match(thrown.reason, /^step_too_large: .*"draft"/);
});

test("the reason for a result that is not JSON names the type, but no key", async () => {
  const thrown = await makeDelivery()
    .step("draft", () => ({ secret: new Map() }))
    .catch((error) => error);
  assert.match(thrown.reason, /type Map/);
  assert.doesNotMatch(thrown.reason, /secret/);
});

test("each step is saved by one request, without waiting for a timer", async () => {
  const job = createJob();
  await runOnce(job, async ({ step }) => {
    for (let n = 0; n < 100; n += 1) {
      await step(`step-${n}`, () => ({ camelCase: n }));
      assert.deepEqual(job.row.event.steps[`step-${n}`], { camelCase: n });
    }
  });
  const requests = job.inbox.requests.filter(({ path }) => path.endsWith("/renew"));
  assert.deepEqual([requests.length, requests.at(-1).at - requests[0].at], [100, 0]);
});

test("a batch of renewals accepts a step on a claimed event", async () => {
  const { client, row } = createJob();
  const [event] = await client.claim({ leaseSeconds: 60 });
  await client.leases.settle({ renew: [{ ...event, step: { name: "myStep", result: null } }] });
  assert.deepEqual(row.event.steps, { myStep: null });
});

test("a batch of renewals sends a list of steps, but not the steps that an event already has", async () => {
  const { client, inbox, row } = createJob();
  row.event.steps = { saved: 1 };
  const [event] = await client.claim({ leaseSeconds: 60 });
  await client.leases.settle({ renew: [event] });
  assert.equal(requestBodies(inbox, "settle")[0].renew[0].steps, undefined);
  await client.leases.settle({ renew: [{ ...event, steps: [{ name: "myStep", result: { myKey: 2 } }] }] });
  assert.deepEqual(row.event.steps, { saved: 1, myStep: { myKey: 2 } });
});

test("a handler that waits for its save goes on after an outage that outlasts the lease", async () => {
  const job = createJob();
  await runOnce(job, async (delivery) => {
    const endsAt = job.clock.now() + 200;
    job.inbox.before = () => (job.clock.now() < endsAt ? networkFailure() : null);
    await Promise.all([delivery.step("a", () => 1), delivery.step("b", () => 2)]);
    return [await delivery.step("c", () => 3), delivery.generation];
  });
  assert.deepEqual([job.row.result, job.row.event.steps], [[3, 2], { a: 1, b: 2, c: 3 }]);
});

test("a running function is stopped by such an outage, and its result is still saved", async () => {
  const job = createJob();
  await runOnce(job, async ({ step, signal }) => {
    const endsAt = job.clock.now() + 200;
    job.inbox.before = () => (job.clock.now() < endsAt ? networkFailure() : null);
    await Promise.all([step("a", () => 1), step("b", () => job.clock.sleep(HOUR, signal))]);
    await assert.rejects(step("c", mustNotRun), stoppedBy("lease_expired"));
  });
  assert.deepEqual(job.row.event.steps, { a: 1, b: null });
});

test("after a suspend, a step starts only under the resumed lease, and that event's results win", async (t) => {
  const job = createJob(createSuspendFixture(t));
  const handler = async (delivery) => {
    job.machine.suspend(2 * HOUR);
    const first = await delivery.step("a", () => {
      job.row.event.steps = { b: "theirs", c: "theirs" };
      return delivery.generation;
    });
    job.machine.suspend(4 * HOUR);
    const second = await delivery.step("b", mustNotRun);
    const third = await delivery.step("d", () => {
      job.row.event.steps.d = "theirs";
      job.machine.suspend(6 * HOUR);
      return "ours";
    });
    return [first, second, third];
  };
  await runOnce(job, handler, { leaseSeconds: HOUR, drainSeconds: 10 * HOUR });
  assert.deepEqual(job.row.result, [2, "theirs", "theirs"]);
});

test("after a suspend, a step does not start if the lease is lost", async (t) => {
  const job = createJob(createSuspendFixture(t));
  await runOnce(job, async ({ step }) => {
    job.row.status = "cancelled";
    job.machine.suspend(HOUR);
    await assert.rejects(step("a", mustNotRun), stoppedBy("lease_lost"));
  });
});

test("a cancellation in the response stops the handler before its next step", async () => {
  const job = createJob();
  job.row.cancel = true;
  await runOnce(job, async ({ step }) => {
    assert.equal(await step("a", () => 1), 1);
    await assert.rejects(step("b", mustNotRun), stoppedBy("cancel_requested"));
  });
  assert.deepEqual(job.row.effects, ["renew", "release"]);
});

test("a result is saved during a shutdown, which does not wait for an unreachable server", async () => {
  for (const [before, expected] of [
    [() => null, { a: null }],
    [networkFailure, undefined],
  ]) {
    const job = createJob();
    const handler = ({ step, signal }, agent) => {
      return step("a", () => {
        job.inbox.before = before;
        agent.stop();
        return job.clock.sleep(HOUR, signal);
      });
    };
    await runOnce(job, handler, { drainSeconds: 1 });
    assert.deepEqual(job.row.event.steps, expected);
  }
});

test("a shutdown releases the event between two steps", async () => {
  const job = createJob();
  await runOnce(job, async ({ step }, agent) => {
    await step("a", () => void agent.stop());
    await step("b", mustNotRun);
  });
  assert.deepEqual([job.row.event.steps, job.row.effects], [{ a: null }, ["renew", "release"]]);
  assert.equal(job.row.event.attempts, 0);
});

test("a refused result rejects the event, with the remedy and without the server's quotation", async () => {
  const invalid = (pointer, detail) => problem(422, "validation-error", { errors: [{ pointer, detail }] });
  for (const [response, reason] of [
    [problem(413, "payload-too-large", { pointer: "/step/result" }), /^step_too_large: .*"draft".*its URL/],
    [{ status: 413, headers: { "content-type": "text/html" }, body: "" }, /^step_too_large: .*"draft".*proxy/],
    [invalid("/step/result/secret", "is too deep"), /^step_invalid: .*"draft"/],
    [invalid("/step/name", "exceeds the limit"), /"draft".*at most 1,000 steps/],
  ]) {
    const job = createJob();
    job.inbox.before = ({ body }) => (body?.step ? response : null);
    await runOnce(job, ({ step }) => step("draft", () => "secret".repeat(1000)));
    assert.match(job.row.reason, reason);
    assert.doesNotMatch(job.row.reason, /secret/);
  }
});

test("a save that keeps failing does not disturb the renewals of other events", async () => {
  const fixture = createFixture();
  for (let n = 0; n < 3; n += 1) fixture.inbox.publish();
  const endsAt = fixture.clock.now() + 200;
  fixture.inbox.before = ({ body }) => (body?.step && fixture.clock.now() < endsAt ? networkFailure() : null);
  const handler = ({ payload, step }) => (payload.n === 1 ? step("a", () => 1) : fixture.clock.sleep(200));
  await runUntilEmpty(fixture, handler, { concurrency: 3 });
  assert.deepEqual(
    settlements(fixture.inbox, "ack").map(({ claim_generation }) => claim_generation),
    [1, 1, 1],
  );
});

test("a step that outlives its handler is saved before the event is settled", async () => {
  const job = createJob();
  await runOnce(job, ({ step }) =>
    Promise.all([step("slow", () => job.clock.sleep(10)), step("failing", () => Promise.reject(new RangeError()))]),
  );
  assert.deepEqual([job.row.event.steps, job.row.error.code], [{ slow: null }, "RangeError"]);
});

test("a step that hangs does not hold its event forever, and no step starts afterwards", async () => {
  const job = createJob();
  let ended;
  const warnings = await runOnce(job, (delivery) => {
    ended = delivery;
    return Promise.race([delivery.step("hanging", () => new Promise(() => {})), "timed out"]);
  });
  assert.equal(job.row.result, "timed out");
  assert.match(warnings.join(), /"hanging"/);
  await assert.rejects(ended.step("late", mustNotRun), { name: "Stopped" });
  assert.deepEqual(
    requestBodies(job.inbox, "renew").filter(({ step }) => step),
    [],
  );
});

test("a failed step that the handler did not await fails the attempt, and is logged", async () => {
  const job = createJob();
  const warnings = await runOnce(job, ({ step }) => {
    step("forgotten", () => job.clock.sleep(1).then(() => Promise.reject(new RangeError("no"))));
    return "done";
  });
  assert.equal(job.row.error.code, "RangeError");
  assert.match(warnings[0], /await.*"forgotten"/);
});

test("a step that is retried after its handler has failed leaves that failure as the outcome", async () => {
  const job = createJob();
  await runOnce(job, ({ step }) => {
    const retry = () => step("late", mustNotRun).catch(retry);
    const outer = step("outer", () => job.clock.sleep(1).then(retry));
    return Promise.all([outer, Promise.reject(new RangeError())]);
  });
  assert.deepEqual([job.row.error.code, job.row.event.steps], ["RangeError", undefined]);
});

test("a failure that the handler awaits and catches is not reported", async () => {
  const job = createJob();
  const warnings = await runOnce(job, async ({ step }) => {
    try {
      await step("a", () => JSON.parse(""));
    } catch {
      return "handled";
    }
  });
  assert.deepEqual([job.row.result, warnings], ["handled", []]);
});
