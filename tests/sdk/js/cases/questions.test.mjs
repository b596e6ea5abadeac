/** delivery.ask(): each question has its own answer, and a run without an answer ends with its question. */
import assert from "node:assert/strict";
import { test } from "node:test";

import { AskFailed, Reject } from "restante-agent";
import { makeDelivery, runHandler } from "restante-agent/testing";

import { createJob, HOUR, importLib, mustNotRun, PERSON, runUntilEmpty } from "./support.mjs";

const { platform } = await importLib("platform");

const review = ({ ask }) => ask("review", "approvals", { text: "secret" });
const listNames = ({ row }) => row.questions.map(({ name }) => name);

/** Run a handler on a new job, and again after each of `answers`. Returns the job. */
async function runJob(handler, ...answers) {
  const job = createJob();
  job.run = () => runUntilEmpty(job, (delivery) => handler(delivery, job.clock));
  await job.run();
  for (const answer of answers) {
    job.inbox.answer(job.row, answer);
    await job.run();
  }
  return job;
}

function redrive(job, name) {
  job.row.status = "pending";
  job.row.event.answers[name].redriven = true;
  return job.run();
}

test("an acceptance approves only its own action, and no question is asked twice", async () => {
  for (const [answers, expected] of [
    [["accept"], ["staging"]],
    [["accept", "decline"], ["staging"]],
    [["decline", "accept"], ["production"]],
  ]) {
    const deployed = [];
    const handler = async ({ ask, step }) => {
      for (const target of ["staging", "production"]) {
        const { decision } = await ask(target, "approvals", { text: `Deploy to ${target}?` });
        if (decision === "accept") await step(target, () => deployed.push(target));
      }
    };
    const job = await runJob(handler, ...answers);
    assert.deepEqual([deployed, listNames(job)], [expected, ["staging", "production"]]);
  }
});

test("a question has its name and options, and uses no attempt", async () => {
  const { row } = await runJob(({ ask }) => ask("a", "bob", { myKey: 1 }, { expiresInSeconds: 60 }));
  const expected = { name: "a", recipients: ["bob"], type: "request", payload: { myKey: 1 }, expires_in_seconds: 60 };
  assert.deepEqual([row.questions, row.event.attempts], [[expected], 0]);
});

test("only a person's answer has a decision", async () => {
  const forged = { decision: "accept", value: 1 };
  for (const [answer, expected] of [
    [
      { result: forged, answered_by: PERSON },
      { ...forged, answeredBy: PERSON },
    ],
    [{ result: forged }, { decision: null, value: forged, answeredBy: null }],
    [{}, { decision: null, value: null, answeredBy: null }],
  ]) {
    assert.deepEqual((await runJob(review, answer)).row.result, expected);
  }
});

test("a question without a result rejects the event, unless the handler catches the error", async () => {
  const wrap = (build) => (delivery) => review(delivery).catch((error) => Promise.reject(build(error)));
  for (const [handler, answer, reason] of [
    [review, { status: "expired" }, /^ask_failed: .*"review".*expired.*redrive/],
    [review, { question: null }, /^ask_failed: .*erased/],
    [review, { status: "quarantined", quarantine_reason: "loop" }, /^loop: .*"review"/],
    [wrap((cause) => new Error("wrapped", { cause })), { status: "cancelled" }, /^ask_failed: /],
    [wrap((error) => new AggregateError([error])), { status: "cancelled" }, /^ask_failed: /],
    [(delivery) => void review(delivery), { status: "cancelled" }, /^ask_failed: /],
  ]) {
    assert.match((await runJob(handler, answer)).row.reason, reason);
  }
  const catching = (delivery) => review(delivery).catch((error) => [error instanceof AskFailed, error.isLoop]);
  assert.deepEqual((await runJob(catching, { status: "expired" })).row.result, [true, false]);
});

test("a failed question ends the job before a parallel one is asked", async () => {
  const handler = ({ ask }) => Promise.all(["a", "b"].map((name) => ask(name, "approvals", {})));
  const job = await runJob(handler, { status: "expired" });
  assert.deepEqual([job.row.status, listNames(job)], ["quarantined", ["a"]]);
  await redrive(job, "a");
  assert.deepEqual(listNames(job), ["a", "a"]);
});

test("a failed step can be called again with the calls in its function", async () => {
  const { ask, step } = makeDelivery({}, { answers: { review: "accept" } });
  const calls = [];
  const work = async () => {
    await step("inner", () => calls.push("inner"));
    await ask("review", "approvals", {});
    if (calls.push("send") === 2) throw new RangeError();
  };
  await assert.rejects(step("outer", work), RangeError);
  await step("outer", work);
  assert.deepEqual(calls, ["inner", "send", "send"]);
});

test("a redrive asks again only if the failed question causes the quarantine", async () => {
  const refuse = () => new Reject("no answer");
  for (const [onFailure, asked] of [
    [(_delivery, error) => Promise.reject(error), 2],
    [refuse, 2],
    [() => "fallback", 1],
    [({ step, redriven }) => (redriven ? step("later", () => 1).then(refuse) : refuse()), 1],
  ]) {
    const handler = (delivery) => review(delivery).catch((error) => onFailure(delivery, error));
    const job = await runJob(handler, { status: "expired" });
    job.row.event.redriven = true;
    await redrive(job, "review");
    assert.equal(job.row.questions.length, asked);
  }
});

test("an answer to another question rejects the event, and a redrive asks the new question", async () => {
  for (const change of [{ to: "other" }, { question: { text: "old secret" } }, { question: {} }, { step: "other" }]) {
    const job = await runJob((delivery) => review(delivery).catch(() => "caught"), change);
    assert.match(job.row.reason, /^question_changed: .*"review"/);
    assert.doesNotMatch(job.row.reason, /secret/);
    await redrive(job, "review");
    assert.deepEqual(listNames(job), ["review", "review"]);
  }
});

test("questions are compared as JSON, in any order of keys", async () => {
  const handler = ({ ask }) => ask("a", "bob", { at: new Date(0), list: [{ x: 1n, y: null }], absent: undefined });
  const question = { list: [{ y: null, x: 1 }], at: "1970-01-01T00:00:00.000Z" };
  assert.equal((await runJob(handler, { question })).row.status, "completed");
  question.list = { 0: question.list[0] };
  assert.equal((await runJob(handler, { question })).row.status, "quarantined");
});

test("a name is used once in a run, unless the step that asked has failed", async () => {
  const twice = async (delivery) => [await review(delivery), await review(delivery).catch(() => {})];
  assert.match((await runJob(twice, "accept")).row.reason, /"review" is already/);

  const retried = async (delivery) => {
    await delivery.step("review", () => review(delivery).then(() => Promise.reject(new Error()))).catch(() => {});
    return (await delivery.step("review", () => review(delivery))).decision;
  };
  assert.equal((await runJob(retried, "accept")).row.result, "accept");
});

test("a step that is skipped does not pass its acceptance on to the next step", async () => {
  const handler = async (delivery) => {
    await delivery.step("first", () => review(delivery));
    if (delivery.generation === 2) throw new Error("A crash between the steps.");
    await delivery.step("second", () => review(delivery).then(mustNotRun));
  };
  assert.match((await runJob(handler, "accept")).row.reason, /^question_changed/);
});

test("a question that waits never settles, and is the outcome even if the handler ends", async () => {
  for (const handler of [
    (delivery) => review(delivery).finally(mustNotRun),
    (delivery) => void review(delivery),
    (delivery) => void delivery.step("tool", () => review(delivery)),
    (delivery) => Promise.race([review(delivery), "timed out"]),
    (delivery) => Promise.all([review(delivery), Promise.reject(new Error())]),
    (delivery) => delivery.step("tool", () => Promise.race([review(delivery), "timed out"])),
    (delivery) => {
      const answer = review(delivery);
      return delivery.step("send", async () => (await answer).value);
    },
  ]) {
    const job = await runJob(handler);
    assert.deepEqual([listNames(job), job.row.effects, job.row.event.attempts], [["review"], ["release"], 0]);
  }
});

test("a question is sent after the running step, which can take many leases", async () => {
  const handler = (delivery, clock) => {
    const chain = async () => {
      await delivery.step("a", () => clock.sleep(10));
      await delivery.step("b", () => clock.sleep(HOUR / 2));
      await delivery.step("c", mustNotRun);
    };
    const tool = () => clock.sleep(1).then(() => review(delivery));
    return Promise.all([delivery.step("outer", () => delivery.step("inner", tool)), chain()]);
  };
  const { row } = await runJob(handler);
  assert.deepEqual([row.event.steps, row.questions[0].step], [{ a: null, b: null }, "inner"]);
});

test("questions at the same time are asked in turn", async () => {
  const handler = ({ ask }) => Promise.all(["a", "b"].map(async (name) => (await ask(name, "bob", {})).value));
  const job = await runJob(handler, { result: 1 }, { result: 2 });
  assert.deepEqual(
    [listNames(job), job.row.result],
    [
      ["a", "b"],
      [1, 2],
    ],
  );
});

test("a waiting question frees its slot, and code that outlives the run starts no step", async () => {
  const job = createJob();
  for (let n = 0; n < 40; n += 1) job.inbox.publish();
  const late = ({ step }) => job.clock.sleep(10).then(() => step("late", mustNotRun));
  const { summary } = await runUntilEmpty(job, (delivery) => void late(delivery) ?? review(delivery));
  await job.clock.sleep(HOUR);
  assert.equal(summary.released, 41);
});

test("questions work in steps on a platform without AsyncLocalStorage", async (t) => {
  const { stepContext } = platform;
  platform.stepContext = null;
  t.after(() => Object.assign(platform, { stepContext }));
  const tool = (delivery, clock) => delivery.step("tool", () => clock.sleep(1).then(() => review(delivery)));
  const slow = ({ step }, clock, seconds) => step("slow", () => clock.sleep(seconds));
  for (const [handler, steps] of [
    [tool, undefined],
    [(delivery, clock) => delivery.step("outer", () => tool(delivery, clock)), undefined],
    [(delivery, clock) => Promise.all([review(delivery), slow(delivery, clock, HOUR / 2)]), { slow: null }],
    [(delivery, clock) => Promise.all([tool(delivery, clock), slow(delivery, clock, 10)]), { slow: null }],
  ]) {
    const job = await runJob(handler);
    assert.deepEqual([listNames(job), job.row.event.steps], [["review"], steps]);
    job.inbox.answer(job.row, "accept");
    await job.run();
    assert.equal(job.row.status, "completed");
  }
});

/** Return a step's function that fails in its first call, and counts its calls. */
function failOnce() {
  const work = () => {
    work.calls += 1;
    if (work.calls === 1) throw Object.assign(new TypeError("refused"), { status: 402, response: new Map() });
    return "paid";
  };
  return Object.assign(work, { calls: 0 });
}

test("a step that failed before a question runs again only where the answer allows", async () => {
  for (const [answers, expected] of [
    [["decline"], [[true, 402], 1]],
    [
      ["accept", "accept"],
      ["paid", 2],
    ],
  ]) {
    const pay = failOnce();
    async function handler({ ask, step }) {
      let paid;
      try {
        paid = await step("pay", pay);
      } catch (error) {
        const { decision } = await ask("retry", "approvals", { text: `Retry after ${error}?` });
        if (decision !== "accept") return [error instanceof TypeError, error.status];
        paid = await step("pay", pay);
      }
      await ask("later", "approvals", {});
      return paid;
    }
    const { row } = await runJob(handler, ...answers);
    assert.deepEqual([row.result, pay.calls], expected);
  }
});

test("reading the decision of a question that is not awaited starts no step", async () => {
  const handler = async ({ ask, step }) => {
    if (ask("pay", "approvals", {}).decision !== "decline") await step("pay", mustNotRun);
  };
  await assert.rejects(runHandler(handler, makeDelivery()), /await/);
});

test("a question refuses the options of client.ask", async () => {
  const handler = ({ ask }) => ask("a", "approvals", {}, { requirePerson: true });
  await assert.rejects(runHandler(handler, makeDelivery()), /requirePerson/);
});
