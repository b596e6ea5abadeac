/** A handler can be imported and tested without a server or credentials. */
import assert from "node:assert/strict";
import { test } from "node:test";

import { Ack, Agent, Ask, AttemptFailed, Client, Outage, Reject, Release, renderUntrusted, Turn } from "restante-agent";
import { Stopped } from "restante-agent/errors";
import { makeDelivery } from "restante-agent/testing";

const question = new Ask("approvals", { text: "Refund?", proposal: { orderId: 7 } });

test("an answer has the shape of a real one", () => {
  for (const [given, result, isFromPerson] of [
    ["accept", { decision: "accept", value: { orderId: 7 } }, true],
    ["decline", { decision: "decline", value: null }, true],
    [{ decision: "edit", value: { orderId: 8 }, answeredBy: null }, { decision: "edit", value: { orderId: 8 } }, false],
    [{ status: "expired" }, null, false],
  ]) {
    const { answer, attempts, generation } = makeDelivery({}, { answer: given, question });
    assert.deepEqual([answer.result, answer.answered_by !== null, attempts, generation], [result, isFromPerson, 1, 2]);
  }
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
  assert.throws(() => makeDelivery("Hello"), /payload must be an object/);
  assert.throws(() => makeDelivery({}, { attempt: 2 }), /attempts.*not attempt/);
  assert.throws(() => makeDelivery({}, { answer: "approve" }), /accept, edit/);
  assert.throws(() => makeDelivery({}, { answer: { total: 3 } }), /result.*not total/);
  assert.throws(() => makeDelivery({}, { question }), /needs an answer/);
  assert.throws(() => makeDelivery({}, { answer: "accept", question: new Reject("no") }), /the handler's Ask/);
  assert.throws(() => makeDelivery({}, { stopReason: "cancel" }), /cancel_requested/);
});

test("outcomes compare by value", () => {
  for (const build of [
    ...[Ack, AttemptFailed, Outage, Reject].map((Outcome) => (text) => new Outcome(text)),
    (text) => new Release({ delaySeconds: text.length }),
    (text) => new AttemptFailed("busy", "", { reference: text }),
    (text) => new Ask(text, {}),
    (text) => new Turn({ release: new Ask("approvals", { text }) }),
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
