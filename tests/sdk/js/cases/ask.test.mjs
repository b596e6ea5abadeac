/** ask(): its requests, deadline and signal, and what a worker does for the clients in its handlers. */
import assert from "node:assert/strict";
import { test } from "node:test";

import {
  Agent,
  AskFailed,
  AskTimedOut,
  Client,
  ConfigurationError,
  getDeliveryReport,
  Unreachable,
} from "restante-agent";

import { createFixture, importLib, networkFailure, ok, requestBodies, runUntilEmpty, settlements } from "./support.mjs";

const { platform } = await importLib("platform");

const EVENT = `evt_${"1".padStart(32, "0")}`;
const project = "demo";
const completed = (result) => () => ok({ event_id: EVENT, status: "completed", result });
const pending = () => ok({ event_id: EVENT, status: "pending" });
const isReceipt = ({ path }) => path.startsWith("/api/v1/events/");

/** Return a fixture whose server responds to each receipt request with the next step, and repeats the last. */
function scripted(...steps) {
  const fixture = createFixture();
  fixture.inbox.before = (request) =>
    isReceipt(request) ? (steps.length > 1 ? steps.shift() : steps[0])(request) : null;
  return fixture;
}

test("ask takes one token and two requests, and returns any result", async () => {
  for (const result of [{ ok: true }, null, false, 0]) {
    const { client, inbox } = scripted(completed(result));
    assert.deepEqual(await client.ask("reviewer", {}, { project }), result);
    assert.deepEqual(
      inbox.requests.map(({ path }) => path),
      ["/oauth/token", "/api/v1/events", `/api/v1/events/${EVENT}`],
    );
  }
});

test("the type defaults to the payload's, and then to request", async () => {
  const { client, inbox } = scripted(completed(1));
  await client.ask("reviewer", {}, { project });
  await client.ask("reviewer", { type: "review" }, { project });
  await client.ask("reviewer", {}, { project, type: "other" });
  assert.deepEqual(
    requestBodies(inbox, "events").map(({ type }) => type),
    ["request", undefined, "other"],
  );
});

test("long polls end at the deadline, and the error has the event ID", async () => {
  const waits = [];
  const { client, clock } = scripted(({ query }) => {
    waits.push(Number(query.get("wait_seconds")));
    clock.seconds += waits.at(-1);
    return pending();
  });
  const isTimeout = (error) => error instanceof AskTimedOut && error.eventId === EVENT;
  await assert.rejects(client.ask("reviewer", {}, { project, timeout: 70.5 }), isTimeout);
  assert.deepEqual(waits, [30, 30, 11]);
});

test("an outage is retried with one idempotency key until the deadline", async () => {
  const { client, inbox, clock } = scripted(...Array(8).fill(networkFailure), completed(1));
  inbox.after = ({ path }, reply) =>
    path.endsWith("/events") && inbox.count("/events") < 9 ? networkFailure() : reply;
  assert.equal(await client.ask("reviewer", {}, { project, timeout: Infinity }), 1);
  const keys = inbox.requests
    .filter(({ path }) => path.endsWith("/events"))
    .map(({ headers }) => headers["idempotency-key"]);
  assert.deepEqual([keys.length, new Set(keys).size], [9, 1]);
  inbox.before = networkFailure;
  const start = clock.now();
  await assert.rejects(client.ask("reviewer", {}, { project, timeout: 10 }), Unreachable);
  assert.equal(Math.round(clock.now() - start), 10);
});

test("a server that does not wait is not polled in a busy loop", async () => {
  const { client, inbox } = scripted(pending);
  await assert.rejects(client.ask("reviewer", {}, { project, timeout: 20 }), AskTimedOut);
  assert.ok(inbox.requests.length < 20);
});

test("an event that ends without a result throws with the reason", async () => {
  for (const [fields, reason] of [
    [
      { status: "quarantined", last_error: { quarantine_reason: "loop", code: "loop", message: "Too far." } },
      "loop: Too far.",
    ],
    [
      { status: "quarantined", last_error: { quarantine_reason: "rejected", code: "rejected", message: "loop: Far." } },
      "loop: Far.",
    ],
    [{ status: "cancelled", cancel_reason: "superseded" }, "superseded"],
    [{ status: "expired", expiry_reason: "retention" }, "retention"],
  ]) {
    const { client } = scripted(() => ok({ event_id: EVENT, ...fields }));
    const expected = { name: AskFailed.name, status: fields.status, reason, eventId: EVENT };
    await assert.rejects(client.ask("reviewer", {}, { project }), expected);
  }
});

test("a handler that fails because of the loop limit rejects its event", async () => {
  const loop = new AskFailed("quarantined", "loop: Far.", { eventId: EVENT });
  for (const error of [loop, new Error("Wrapped.", { cause: loop }), new AggregateError([loop])]) {
    const fixture = createFixture();
    fixture.inbox.publish();
    await runUntilEmpty(fixture, () => Promise.reject(error));
    assert.deepEqual(
      settlements(fixture.inbox, "reject").map(({ reason }) => reason),
      ["loop: Far."],
    );
  }
});

test("a signal aborts the request, and the call rejects with its reason", async () => {
  const [controller, reason] = [new AbortController(), new Error("Enough.")];
  const { client, inbox } = scripted(() => {
    controller.abort(reason);
    networkFailure();
  });
  const ask = () => client.ask("reviewer", {}, { project, signal: controller.signal });
  await assert.rejects(ask(), reason);
  assert.equal(inbox.requests.at(-1).signal.aborted, true);
  await assert.rejects(ask(), reason);
  assert.equal(inbox.requests.length, 3);
});

test("invalid arguments send nothing", async () => {
  const { client, inbox } = createFixture();
  for (const args of [
    [null, {}],
    ["a", "text"],
    ["a", {}, { timeout: -1 }],
    ["a", {}, { timeout: "5" }],
  ]) {
    await assert.rejects(client.ask(...args), ConfigurationError);
  }
  assert.deepEqual(inbox.requests, []);
});

test("concurrent handlers each publish with their own cause, through any client", async () => {
  const [fixture, other] = [createFixture(), createFixture()];
  const ids = [1, 2, 3].map(() => fixture.inbox.publish());
  const publish = (client, parent, fields) =>
    client.publish({ recipients: ["a"], project, payload: { parent }, ...fields });
  const handle = async ({ event }) => {
    await fixture.clock.sleep(4 - event.sequence_number);
    await publish(other.client, event.event_id);
    await publish(other.client, "own", { causationId: "own" });
    await publish(other.client.withOptions({ causedBy: null }));
  };
  await runUntilEmpty(fixture, handle, { concurrency: 3 });
  await publish(other.client);
  const bodies = requestBodies(other.inbox, "events");
  assert.equal(bodies.length, 3 * ids.length + 1);
  for (const body of bodies) assert.equal(body.causation_id, body.payload.parent);
});

/** Run six events whose handlers all wait in ask(), and return the most that ran at once. */
async function countOverlap(options, bind = (client) => client) {
  const [fixture, other] = [createFixture(), scripted(completed(1))];
  // The question's client must not advance the worker's clock, so it waits on that clock.
  const fetch = async (...args) => fixture.clock.sleep(5).then(() => other.inbox.fetch(...args));
  const asker = new Client(other.client.core.with({ fetch, clock: fixture.clock }));
  for (let count = 0; count < 6; count += 1) fixture.inbox.publish();
  let [running, most] = [0, 0];
  const handle = async (delivery) => {
    most = Math.max(most, (running += 1));
    await Promise.all([1, 2].map(() => bind(asker, delivery).ask("reviewer", {}, { project })));
    running -= 1;
  };
  const { summary } = await runUntilEmpty(fixture, handle, { leaseSeconds: 3, ...options });
  assert.equal(summary.acked, 6);
  assert.ok(requestBodies(other.inbox, "events").every(({ causation_id }) => fixture.inbox.row(causation_id)));
  return most;
}

test("waiting handlers add slots up to maxWaiting, and keep their leases", async () => {
  assert.equal(await countOverlap({ maxWaiting: 0 }), 1);
  assert.equal(await countOverlap({ maxWaiting: 2 }), 3);
});

test("without AsyncLocalStorage a handler passes its delivery to client.withOptions", async (t) => {
  t.mock.method(platform.handlerContext, "getStore", () => undefined);
  assert.equal(await countOverlap({ maxWaiting: 2 }, (client, causedBy) => client.withOptions({ causedBy })), 3);
});

test("a lone event is acknowledged without waiting for a batch", async () => {
  for (const concurrency of [1, 4]) {
    const { client, inbox, clock } = createFixture();
    let finishedAt;
    const agent = new Agent(client, () => (finishedAt = clock.now()), { stream: false, concurrency });
    const eventId = inbox.publish();
    let ackedAt;
    inbox.after = ({ at }, reply) => {
      if (inbox.row(eventId).status === "completed" && ackedAt === undefined) {
        ackedAt = at;
        agent.stop();
      }
      return reply;
    };
    await agent.run({ handleSignals: false });
    assert.equal(ackedAt, finishedAt);
  }
});

const person = { id: "opr_1", email: "ops@example.com" };

test("requirePerson returns the proof, and refuses a result that only claims it", async () => {
  const [result, options] = [
    { decision: "accept", value: 1 },
    { project, requirePerson: true },
  ];
  const answered = scripted(() => ok({ event_id: EVENT, status: "completed", result, answered_by: person }));
  assert.deepEqual(await answered.client.ask("approvals", {}, options), { ...result, answered_by: person });
  assert.equal("requirePerson" in requestBodies(answered.inbox, "events")[0], false);
  const { client } = scripted(completed({ ...result, answered_by: person }));
  await assert.rejects(client.ask("approvals", {}, options), { status: "unverified", eventId: EVENT });
  await assert.rejects(client.waitForResult(EVENT, options), { status: "unverified" });
  await assert.rejects(client.ask({ capability: "review" }, {}, options), ConfigurationError);
});

test("only the server's own report proves who answered", () => {
  const report = (producer) =>
    getDeliveryReport({ type: "delivery_report", producer, payload: { answered_by: person } });
  assert.deepEqual(report({ kind: "server" }).answered_by, person);
  for (const producer of [{ kind: "member" }, { kind: "service" }, undefined]) {
    assert.equal(report(producer).answered_by, undefined);
  }
});

test("an error with many carriage returns is shortened in linear time", async () => {
  const { shortenError } = await importLib("job/error_text");
  assert.ok(shortenError('  File "\r'.repeat(500_000), 2000).length <= 2000);
});
