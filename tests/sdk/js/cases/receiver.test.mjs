/** The callback receiver: outcomes in responses, refusals, the timeout and node:http. */
import assert from "node:assert/strict";
import { createHmac } from "node:crypto";
import { once } from "node:events";
import { createServer } from "node:http";
import { buffer } from "node:stream/consumers";
import { test } from "node:test";

import { AttemptFailed, Outage, parseJson, Reject, Release, stringifyJson, Turn } from "restante-agent";
import { Receiver } from "restante-agent/callbacks";

import { createFixture, importLib, networkFailure, ok, problem, recordingLog, requestBodies } from "./support.mjs";

const { systemClock } = await importLib("timing");

const EVENT = { event_id: "evt_1", project: "demo", type: "task", payload: {}, attempts: 1, claim_generation: 1 };
const NOW = Math.floor(Date.now() / 1000);

function sign(message = EVENT, timeout = 600, timestamp = NOW) {
  const body = stringifyJson(message);
  const mac = createHmac("sha256", "secret").update(`evt_1.${timestamp}.${body}`).digest("base64");
  const headers = { "webhook-id": "evt_1", "webhook-timestamp": timestamp, "webhook-signature": `v1,${mac}` };
  return { method: "POST", headers: { ...headers, "restante-timeout": timeout }, body };
}

const signWithAge = (seconds, timeout = 60) => sign(EVENT, timeout, Math.floor(Date.now() / 1000) - seconds);

async function post(receiver, request = sign()) {
  const response = await receiver.fetch(new Request("http://localhost:8001/hook", request));
  const [{ status, headers }, text] = [response, await response.text()];
  return { status, headers, body: headers.get("content-type") === "application/json" ? parseJson(text) : text };
}

const createReceiver = (handler, options) =>
  new Receiver(handler, { secrets: ["secret"], log: recordingLog(), ...options });
const deliver = (handler, options) => post(createReceiver(handler, options));
const throwing = (error) => () => Promise.reject(error);

test("the response carries the handler's outcome", async () => {
  for (const [handler, ...expected] of [
    [() => {}, 200, "ack", {}],
    [() => 503, 200, "ack", { result: 503 }],
    [() => ({ orderId: null }), 200, "ack", { result: { orderId: null } }],
    [() => new Release(), 409, "release", { delay_seconds: 1 }],
    [throwing(new Reject("no")), 422, "reject", { reason: "no" }],
    [throwing(new Outage("down", 5)), 503, "outage", { outage: { reason: "down" } }],
  ]) {
    const { status, headers, body } = await deliver(handler);
    assert.deepEqual([status, headers.get("restante-outcome"), body], expected);
  }
  assert.equal((await deliver(() => new Outage("down", 89.5))).headers.get("retry-after"), "90");
  assert.equal((await deliver(() => new AttemptFailed("busy", "", { delaySeconds: 7 }))).body.delay_seconds, 7);
});

test("a large integer keeps its digits in the request and in the response", async () => {
  const receiver = createReceiver(({ payload }) => payload.id + 1n);
  const { body } = await post(receiver, sign({ ...EVENT, payload: { id: 1152921506151679042n } }));
  assert.deepEqual(body, { result: 1152921506151679043n });
});

test("an exception fails the attempt, with the options of an Agent", async () => {
  const handler = throwing(new RangeError("no"));
  const { status, body } = await deliver(handler);
  assert.deepEqual([status, body.error.code], [422, "RangeError"]);
  assert.match(body.error.trace, /receiver\.test\.mjs/);
  assert.equal((await deliver(handler, { sendTraces: false })).body.error.trace, undefined);
  assert.equal((await deliver(handler, { outageErrors: [RangeError] })).status, 503);
});

test("the handler has its event as the cause, and can report", async () => {
  const { body } = await deliver((delivery) => {
    delivery.report({ rowsDone: 1 });
    delivery.run = { inputTokens: 2 };
    return [createFixture().client.core.causationId, delivery.stopped];
  });
  assert.deepEqual(body, { result: ["evt_1", false], run: { input_tokens: 2 }, progress: { rowsDone: 1 } });
});

test("the handler is stopped at the timeout", async () => {
  const receiver = createReceiver(async (delivery) => {
    await once(delivery.signal, "abort");
    assert.deepEqual([delivery.stopped, delivery.stopReason], [true, "timeout"]);
  });
  const { status, body } = await post(receiver, signWithAge(0, 3));
  assert.deepEqual([status, body], [504, ""]);
});

test("a handler that is stopped early says how late the request was", async () => {
  const receiver = createReceiver(async (delivery) => {
    await once(delivery.signal, "abort");
    delivery.signal.throwIfAborted();
  });
  const { status, headers, body } = await post(receiver, signWithAge(58));
  assert.deepEqual([status, headers.get("restante-outcome")], [504, "release"]);
  assert.deepEqual([body.error.code, body.error.outcome], ["callback_late", "unknown"]);
  assert.match(body.error.message, /of its 60 seconds.* 5[7-9] seconds late.*clock/);
});

test("a very late handler leaves time for its response", async () => {
  const receiver = createReceiver((delivery) => delivery.leaseRemainingMs);
  const { result } = (await post(receiver, signWithAge(41))).body;
  assert.ok(result > 0 && result <= 18_000, `${result} ms are left`);
});

test("the deadline counts from the signed timestamp", async () => {
  const receiver = createReceiver((delivery) => delivery.leaseRemainingMs / 1000);
  for (const [age, secondsLeft] of [
    [0, 60],
    [-20, 60],
    [41, 20],
  ]) {
    const { result } = (await post(receiver, signWithAge(age))).body;
    assert.ok(secondsLeft - 15 < result && result <= secondsLeft, `${result} seconds are left`);
  }
});

test("a late request is an outage that names both causes", async () => {
  for (const age of [62, 3600, -3600]) {
    const { status, headers, body } = await post(createReceiver(assert.fail), signWithAge(age));
    assert.deepEqual([status, headers.get("restante-outcome")], [503, "outage"]);
    assert.match(body.outage.reason, /too few threads.*clock/);
    assert.equal((await post(createReceiver(assert.fail, { secrets: ["other"] }), signWithAge(age))).status, 401);
  }
});

test("a refusal is explained only in the log, and a retry in the same second is handled", async () => {
  const log = recordingLog();
  const receiver = createReceiver(() => "private", { log });
  assert.equal((await post(receiver)).status, 200);
  for (const [change, expected, reason] of [
    [{}, 401, /replay/],
    [{ body: "{}" }, 401, /any secret/],
    [{ body: null }, 401, /not a JSON object/],
    [{ body: new Uint8Array(40 * 2 ** 20 + 1) }, 413, /too large/],
  ]) {
    const { status, body } = await post(receiver, { ...sign(), ...change });
    assert.deepEqual([status, body], [expected, ""]);
    assert.match(log.warnings.pop(), reason);
  }
  assert.equal((await post(receiver, sign({ ...EVENT, claim_generation: 2 }))).status, 200);
});

test("a notification never reaches the handler, but an event of its type does", async () => {
  const receiver = createReceiver(() => "handled");
  assert.match((await post(receiver, sign({ type: "inbox_updated" }))).body, /use Verifier/);
  assert.equal((await post(receiver, sign({ ...EVENT, type: "inbox_updated" }))).body.result, "handled");
});

test("a question or a Turn is an outage without credentials or without the API", async () => {
  const { client, inbox } = createFixture();
  inbox.before = networkFailure;
  for (const handler of [({ ask }) => ask("review", "approvals", {}), () => new Turn()]) {
    assert.match((await deliver(handler)).body.outage.reason, /Set RESTANTE_URL/);
    assert.match((await deliver(handler, { client })).body.outage.reason, /could not send/);
  }
});

/** Return a fixture with a claimed event, and a function that posts that event to a receiver with credentials. */
async function createCallback() {
  const fixture = createFixture();
  const row = fixture.inbox.row(fixture.inbox.publish());
  const [event] = await fixture.client.claim({ leaseSeconds: 600 });
  const send = (handler, timeout) =>
    post(createReceiver(handler, { client: fixture.client }), sign(event, timeout, Math.floor(Date.now() / 1000)));
  return { ...fixture, row, send };
}

test("steps are saved despite a lost response, and leave the callback's lease as it is", async () => {
  const { inbox, row, send } = await createCallback();
  let losses = 5;
  inbox.after = (_request, reply) => (row.event.steps && losses-- > 0 ? networkFailure() : reply);
  const { body } = await send(({ step }) => Promise.all([step("a", () => 1), step("b", () => 2)]));
  assert.deepEqual([body.result, row.event.steps], [[1, 2], { a: 1, b: 2 }]);
  assert.ok(
    requestBodies(inbox, "renew").every((renewal) => (renewal.step || renewal.steps) && !renewal.lease_seconds),
  );
});

test("a step that could not be saved does not run, and is an outage", async () => {
  const handler = ({ step }) => step("a", assert.fail);
  assert.match((await deliver(handler)).body.outage.reason, /Set RESTANTE_URL/);
  for (const [respond, reason] of [
    [() => problem(401, "unauthenticated"), /Set RESTANTE_URL/],
    [() => problem(404, "not-found"), /Set RESTANTE_URL/],
    [networkFailure, /could not/],
  ]) {
    const { inbox, send } = await createCallback();
    inbox.before = ({ path }) => (path.endsWith("/renew") ? respond() : null);
    assert.match((await send(handler)).body.outage.reason, reason);
  }
});

test("a save that fails until shortly before the timeout is an outage", async () => {
  const { inbox, send } = await createCallback();
  const { body } = await send(({ step }) => step("a", () => void (inbox.before = networkFailure)), 4);
  assert.match(body.outage.reason, /could not/);
});

test("a lost lease or a cancellation stops a receiver's handler before its next step", async () => {
  for (const [change, status] of [
    [{ generation: 2 }, 504],
    [{ cancel: true }, 409],
  ]) {
    const { row, send } = await createCallback();
    const response = await send(async ({ step }) => {
      await step("a", () => void Object.assign(row, change));
      await step("b", assert.fail);
    });
    assert.equal(response.status, status);
  }
});

test("a receiver rejects the event if its handler hides a result that cannot be saved", async () => {
  const { send } = await createCallback();
  const { body } = await send(({ step }) => step("a", () => NaN).catch(() => new Release()));
  assert.match(body.reason, /^step_invalid/);
});

test("a receiver hands its job back between two steps, once half of its time has passed", async (t) => {
  const { now } = systemClock;
  let elapsed = 0;
  t.mock.method(systemClock, "now", () => now() + elapsed);
  const { row, send } = await createCallback();
  const { status, body } = await send(async ({ step }) => {
    for (let n = 0; n < 16; n += 1) await step(`step-${n}`, () => (elapsed += 210)).catch(() => {});
    return "done";
  }, 600);
  assert.deepEqual([status, body, row.event.steps], [409, { delay_seconds: 0 }, { "step-0": 210, "step-1": 420 }]);

  const late = await (await createCallback()).send(({ step }) => {
    elapsed += 400;
    return step("first", () => (elapsed += 10)).then(() => "done");
  }, 600);
  assert.equal(late.body.result, "done");
});

test("a receiver responds once it has sent a question", async () => {
  const { row, send } = await createCallback();
  const { status } = await send(({ ask, step }) =>
    Promise.all([step("tool", () => ask("review", "approvals", {})), step("other", () => 1)]),
  );
  assert.deepEqual([status, row.questions[0].name, row.event.steps], [202, "review", { other: 1 }]);
});

test("a receiver reports an outage of its API even if the handler catches it", async () => {
  const { status } = await deliver(({ step }) => step("a", assert.fail).catch(() => "done"));
  assert.equal(status, 503);
});

test("a request can have almost 40 MiB", async () => {
  const text = "x".repeat(13 * 2 ** 20);
  const receiver = createReceiver(async ({ step }) => (await step("a", assert.fail)).length);
  const { body } = await post(receiver, sign({ ...EVENT, payload: { text }, steps: { a: text, b: text } }));
  assert.equal(body.result, text.length);
});

test("requests are refused while the secret is missing", async (t) => {
  const log = recordingLog();
  const receiver = new Receiver(() => {}, { log });
  for (const unconfigured of [receiver, new Receiver(() => {}, { secrets: [undefined], log })]) {
    assert.equal((await post(unconfigured)).status, 503);
    assert.match(log.warnings.pop(), /Set RESTANTE_CALLBACK_SECRET/);
  }
  process.env.RESTANTE_CALLBACK_SECRET = "secret";
  t.after(() => delete process.env.RESTANTE_CALLBACK_SECRET);
  assert.equal((await post(receiver)).status, 200);
});

test("report accepts a text", async () => {
  const { body } = await deliver((delivery) => delivery.report("half way"));
  assert.deepEqual(body, { progress: { message: "half way" } });
});

test("a Request whose body a middleware has read gets advice", async () => {
  const log = recordingLog();
  const request = new Request("http://localhost:8001/hook", sign());
  await request.json();
  assert.equal((await createReceiver(() => 1, { log }).fetch(request)).status, 503);
  assert.match(log.warnings.join(), /request\.clone\(\)/);
});

test("node:http needs the raw body, which a middleware may provide", async () => {
  const log = recordingLog();
  const server = createServer(async (request, response) => {
    if (request.url !== "/unread") request.body = await buffer(request);
    if (request.url === "/kept") request.rawBody = request.body;
    if (request.url === "/text") request.body = String(request.body);
    if (["/parsed", "/kept"].includes(request.url)) request.body = JSON.parse(request.body);
    await createReceiver(() => 1, { log }).handleNode(request, response);
  });
  await once(server.listen(0, "127.0.0.1"), "listening");
  try {
    for (const path of ["unread", "raw", "kept", "text", "parsed"]) {
      const response = await fetch(`http://127.0.0.1:${server.address().port}/${path}`, sign());
      assert.equal(await response.text(), path === "parsed" ? "" : '{"result":1}', path);
    }
    assert.match(log.warnings.join(), /before express\.json/);
  } finally {
    server.close();
    server.closeAllConnections();
  }
});

test("callbacks.create keeps the names of headers", async () => {
  const { client, inbox } = createFixture();
  inbox.before = ({ path }) => (path.endsWith("/callbacks") ? ok({ callback_id: "cb_1" }) : null);
  const headers = { "X-Api-Key": "key" };
  await client.callbacks.create("https://example.com", "secret", { projects: ["demo"], timeoutSeconds: 90, headers });
  const [body] = requestBodies(inbox, "callbacks");
  assert.deepEqual([body.timeout_seconds, body.headers], [90, headers]);
});
