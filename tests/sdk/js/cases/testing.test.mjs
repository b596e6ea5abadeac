/** A handler can be imported and tested without a server or credentials. */
import assert from "node:assert/strict";
import { test } from "node:test";

import { Ack, Agent, AttemptFailed, Client, Outage, Reject, Release, renderUntrusted, Turn } from "restante-agent";
import { Stopped } from "restante-agent/errors";
import { getQuestions, makeDelivery, runHandler } from "restante-agent/testing";

const question = { text: "Refund?", proposal: { orderId: 7 } };
const review = ({ ask }) => ask("firstReview", "approvals", question);

test("a handler gets its answers by name", async () => {
  const run = (firstReview) => runHandler(review, makeDelivery({}, { answers: { firstReview } }));
  for (const [given, ...expected] of [
    ["accept", "accept", { orderId: 7 }, true],
    ["decline", "decline", null, true],
    [{ decision: "edit", value: { orderId: 8 } }, "edit", { orderId: 8 }, true],
    [{ result: 42 }, null, 42, false],
  ]) {
    const { decision, value, answeredBy } = await run(given);
    assert.deepEqual([decision, value, answeredBy !== null], expected);
  }
  await assert.rejects(run({ status: "expired" }), { name: "AskFailed", questionName: "firstReview" });
  await assert.rejects(run({ question: { text: "Other" } }), { reason: /^question_changed/ });
});

test("a handler that waits has no result, and its questions can be read in order", async () => {
  const delivery = makeDelivery({}, { answers: { firstReview: "accept" } });
  const handler = async ({ ask, step }) => {
    (await review({ ask })).value.orderId = 8;
    return step("tool", () => ask("facts", "bob", {}));
  };
  assert.equal(await runHandler(handler, delivery), undefined);
  assert.deepEqual(Object.entries(getQuestions(delivery)), [
    ["firstReview", { to: "approvals", payload: question }],
    ["facts", { to: "bob", payload: {} }],
  ]);
  await assert.rejects(runHandler(handler, delivery), /new one for each run/);
});

test("a question ends its run under fake timers", async (t) => {
  t.mock.method(globalThis, "setTimeout", () => {});
  assert.equal(await runHandler(review, makeDelivery()), undefined);
});

test("runHandler throws an interruption that the handler has caught", async () => {
  const handler = ({ step }) => step("a", () => 1).catch(() => "done");
  await assert.rejects(runHandler(handler, makeDelivery({}, { stopReason: "shutdown" })), Stopped);
});

test("every method of a delivery works without a server", () => {
  const delivery = makeDelivery({ sentAt: new Date(0), small: 1n }, { orderingKey: "k", producer: { name: "shop" } });
  delivery.throwIfStopped();
  delivery.report({ done: 1 });
  delivery.run = { step: "Reading" };
  assert.deepEqual([delivery.progress, delivery.run, delivery.fence], [{ done: 1 }, { step: "Reading" }, 1]);
  assert.deepEqual(delivery.payload, { sentAt: "1970-01-01T00:00:00.000Z", small: 1 });
  assert.ok(delivery.leaseRemainingMs > 0);
  assert.doesNotMatch(renderUntrusted(delivery.event), /unknown/);

  const cancelled = makeDelivery({}, { stopReason: "cancel_requested" });
  assert.ok(cancelled.signal.aborted);
  assert.throws(() => cancelled.throwIfStopped(), Stopped);
});

test("a mistake gets advice", () => {
  assert.throws(() => makeDelivery("Hello"), /Pass a payload as an object/);
  assert.throws(() => makeDelivery({}, { attempt: 2 }), /attempts.*not attempt/);
  assert.throws(() => makeDelivery({}, { answers: { a: "approve" } }), /accept, edit/);
  assert.throws(() => makeDelivery({}, { answers: { a: { total: 3 } } }), /result.*not total/);
  assert.throws(() => makeDelivery({}, { answer: "accept" }), /answers.*not answer/);
  assert.throws(() => makeDelivery({}, { stopReason: "cancel" }), /cancel_requested/);
});

test("outcomes compare by value", () => {
  for (const build of [
    ...[Ack, AttemptFailed, Outage, Reject].map((Outcome) => (text) => new Outcome(text)),
    (text) => new Release({ delaySeconds: text.length }),
    (text) => new AttemptFailed("busy", "", { reference: text }),
    (text) => new Turn({ reject: new Reject(text) }),
  ]) {
    assert.deepEqual(build("same"), build("same"));
    assert.notDeepEqual(build("same"), build("other"));
  }
});

test("missing credentials fail on first use, and the error rules out a login", async () => {
  for (const client of [new Client(), new Client({ baseUrl: "https://inbox.example" }).withOptions({ timeout: 5 })]) {
    const agent = new Agent(client, () => {});
    for (const use of [
      () => agent.run(),
      () => client.publish("a", {}),
      () => client.ask("a", {}),
      () => client.inbox.stats(),
    ]) {
      await assert.rejects(use, /RESTANTE_CLIENT_SECRET.*cannot use `restante-agent login`/);
    }
    await client.close();
  }
});
