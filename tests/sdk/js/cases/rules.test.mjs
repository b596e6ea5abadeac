/** A readable example of each rule of a job, and what the generator in tests/sdk/jobs cannot write. */
import assert from "node:assert/strict";
import { test } from "node:test";

import { Outage } from "restante-agent";
import { makeDelivery, runHandler } from "restante-agent/testing";

import { createJob, mustNotRun, runUntilEmpty } from "./support.mjs";

const ask = (delivery, name) => delivery.ask(name, "approvals", { text: name });

/** Run a handler on a new job, and again after each of `answers`. Returns the job's row. */
async function play(handler, ...answers) {
  const job = createJob();
  const run = () => runUntilEmpty(job, (delivery) => handler(delivery, job.clock));
  await run();
  for (const answer of answers) {
    job.inbox.answer(job.row, answer);
    await run();
  }
  return job.row;
}

/** Return a step's function that counts its calls. Given an error, its first call throws that. */
function counted(error) {
  const work = () => {
    work.calls += 1;
    if (error && work.calls === 1) throw error;
    return "done";
  };
  return Object.assign(work, { calls: 0 });
}

/** Return what the second run of a unit test gets from a step that has thrown `error`, in the form of its JSON. */
async function replayError(error, change = (text) => text) {
  const caught = [];
  const handler = ({ step }) =>
    step("a", counted(error)).catch((thrown) => step("b", () => 0).then(() => caught.push(thrown)));
  const first = makeDelivery();
  await runHandler(handler, first);
  const steps = JSON.parse(change(JSON.stringify(first.event.steps)));
  await runHandler(handler, makeDelivery({}, { steps }));
  assert.notEqual(caught[1], error);
  return caught[1];
}

class CardError extends Error {
  name = "CardError";
}

test("a fallback is not followed by its original", async () => {
  const [card, invoice, mail] = [counted(new CardError()), counted(), counted(new Error())];
  const row = await play(async ({ step }) => {
    await step("card", card).catch(() => step("invoice", invoice));
    return step("mail", mail);
  });
  assert.deepEqual([row.result, card.calls, invoice.calls, mail.calls], ["done", 1, 1, 2]);
});

test("an own error retries the failed items of a batch", async () => {
  const items = [counted(new Error()), counted(), counted(new Error())];
  const row = await play(async ({ step }) => {
    let failed = 0;
    for (const [index, send] of items.entries()) await step(`item-${index}`, send).catch(() => (failed += 1));
    if (failed) throw new Error(`${failed} items failed.`);
  });
  assert.deepEqual([row.status, ...items.map(({ calls }) => calls)], ["completed", 2, 1, 2]);
});

test("a run that skips a refusal is quarantined", async () => {
  for (const goOn of [({ step }) => step("deploy", mustNotRun), (delivery) => ask(delivery, "other"), () => "done"]) {
    const row = await play(
      (delivery) => (delivery.event.answers ? goOn(delivery) : ask(delivery, "deploy")),
      "decline",
    );
    assert.match(row.reason, /^answer_unread: .*"deploy"/);
  }
});

test("a refunded order is not shipped", async () => {
  const [ship, refund] = [counted(new Outage("down")), counted()];
  const handler = (delivery) =>
    delivery.step("ship", ship).catch(async (error) => {
      if ((await ask(delivery, "refund")).decision === "accept") await delivery.step("refund", refund);
      throw error;
    });
  const row = await play(handler, "accept");
  assert.match(row.reason, /^answer_unread/);
  assert.deepEqual([ship.calls, refund.calls, row.event.attempts], [1, 1, 2]); // The copy is no outage.
});

test("a copy has the class, the cause and the plain fields", async () => {
  const cause = Object.assign(new Error("refused"), { code: "ECONNREFUSED" });
  const copy = await replayError(Object.assign(new CardError("failed", { cause }), { response: { status: 402 } }));
  assert.deepEqual(
    [copy instanceof CardError, copy.message, copy.cause.code, copy.response],
    [true, "failed", "ECONNREFUSED", { status: 402 }],
  );
  const { errors } = await replayError(new AggregateError([new DOMException("late", "TimeoutError"), { id: 1 }, "x"]));
  assert.deepEqual([errors[0] instanceof DOMException, errors[0].name], [true, "TimeoutError"]);
  assert.deepEqual(errors.slice(1), [{ id: 1 }, "x"]);
});

test("the credentials of a failed request are not saved", async () => {
  const response = { status: 401, headers: { "set-cookie": "private" } };
  const copy = await replayError(Object.assign(new Error(), { response, config: { url: "https://private" } }));
  assert.deepEqual([copy.response, copy.config], [{ status: 401, headers: {} }, undefined]);
});

test("another process knows only the name of the application's class", async () => {
  const copy = await replayError(new CardError(), (text) => text.replace('["CardError"', '["Unknown"'));
  assert.deepEqual([copy instanceof CardError, copy instanceof Error, copy.name], [false, true, "CardError"]);
});

test("a copy that takes another branch is not retried", async () => {
  for (const readsFirst of [false, true]) {
    const card = counted(Object.assign(new Error(), { response: new Response("", { status: 402 }) }));
    const mail = counted(new Error());
    const row = await play(async ({ step, attempts }) => {
      if (attempts === 5) return "stuck";
      await step("card", card).catch(async (error) => {
        if (readsFirst && error.response?.status !== 402) throw error;
        await step("invoice", counted());
        return error.response.status;
      });
      await step("mail", mail);
    });
    assert.deepEqual([row.result, card.calls], ["stuck", 1]);
  }
});

test("a copy that leads to another step stops the job", async () => {
  const card = counted(Object.assign(new Error(), { response: new Response("", { status: 402 }) }));
  const mail = counted(new Error());
  const row = await play(async ({ step }) => {
    const fallBack = ({ response }) =>
      response?.status === 402 ? step("invoice", counted()) : step("end", mustNotRun);
    await step("card", card).catch(fallBack);
    await step("mail", mail);
  });
  assert.match(row.reason, /^error_changed: .*"card".*"invoice"/);
});

test("parallel copies arrive in the order of their originals", async () => {
  async function handler(delivery, clock) {
    const fail = (name, seconds) => delivery.step(name, () => clock.sleep(seconds).then(counted(new Error(name))));
    const first = await Promise.all([fail("slow", 2), fail("fast", 1)]).catch(({ message }) => message);
    await ask(delivery, "go");
    return first;
  }
  assert.equal((await play(handler, "accept")).result, "fast");
});

test("a handler that does not await its branches does not complete without their steps", async () => {
  const branch = async ({ ask, step }) => {
    if ((await ask("send", "approvals", {})).decision !== "accept") return;
    await step("draft", counted());
    await step("send", counted());
  };
  const running = runHandler((delivery) => void branch(delivery), makeDelivery({}, { answers: { send: "accept" } }));
  await assert.rejects(running, /Await each branch/);
});

test("a lock and a question do not wait for each other", async () => {
  const handler = (delivery) => {
    let lock = Promise.resolve();
    const answer = (name) => {
      const held = lock.then(async () => (await ask(delivery, name)).decision);
      lock = held.catch(() => {});
      return held;
    };
    return Promise.all(["a", "b"].map((name) => delivery.step(name, () => answer(name))));
  };
  assert.deepEqual((await play(handler, "decline", "accept")).result, ["decline", "accept"]);
});

test("a step is not saved before the calls that it has not awaited", async () => {
  const charge = counted(new Error());
  const handler = ({ step }, clock) =>
    step("order", () => void step("charge", () => clock.sleep(1).then(charge))).then(() => "ordered");
  assert.deepEqual([(await play(handler)).result, charge.calls], ["ordered", 2]);
});

test("a question whose decision is not read starts no step", async () => {
  const drop = ({ step }) => step("drop", mustNotRun);
  const careful = async (delivery) => (await ask(delivery, "other")).decision;
  const careless = async (delivery) => (await ask(delivery, "drop")) && drop(delivery);
  for (const [handler, ...answers] of [
    [careless, "decline"],
    [(delivery) => ask(delivery, "drop") && drop(delivery), "decline"],
    [(delivery) => Promise.all([careful(delivery), careless(delivery)]), "accept", "decline"],
  ]) {
    assert.match((await play(handler, ...answers)).reason, /^answer_unread/);
  }
});

test("a handler that gets several answers can act on each in turn", async () => {
  async function handler(delivery) {
    const answers = await Promise.all(["a", "b", "c"].map((name) => ask(delivery, name)));
    for (const [index, { decision }] of answers.entries()) {
      if (decision === "accept") await delivery.step(`send-${index}`, counted());
    }
  }
  const { status, event } = await play(handler, "accept", "decline", "accept");
  assert.deepEqual([status, Object.keys(event.steps).sort()], ["completed", ["send-0", "send-2"]]);
});

test("a unit test can give answers without their steps", async () => {
  const handler = (delivery) => delivery.step("draft", () => 1).then(async () => (await ask(delivery, "ok")).decision);
  const answers = { ok: "decline", unreached: "decline" };
  assert.equal(await runHandler(handler, makeDelivery({}, { answers })), "decline");
  const skipping = runHandler(() => "done", makeDelivery({}, { steps: {}, answers }));
  await assert.rejects(skipping, ({ reason }) => /^answer_unread/.test(reason));
});
