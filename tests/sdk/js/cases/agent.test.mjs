/** The worker: claiming, deduplication, shutdown, recovery from a 410, lost access and outages. */
import assert from "node:assert/strict";
import { test } from "node:test";

import { Agent, ConfigurationError, Unreachable } from "restante-agent";
import { InsufficientScope, ServerError } from "restante-agent/errors";

import { createFixture, networkFailure, ok, problem, recordingLog, requestBodies, runUntilEmpty } from "./support.mjs";

test("the handler gets the event and its fencing tokens, and its result is acked", async () => {
  const fixture = createFixture();
  const eventId = fixture.inbox.publish({ payload: { text: "Grüße 🎈" } });
  const seen = [];
  const { summary } = await runUntilEmpty(fixture, (delivery) => {
    seen.push([delivery.event.payload.text, delivery.generation, delivery.fence, delivery.stopped]);
    assert.ok(delivery.leaseRemainingMs > 59_000);
    return { heard: true };
  });
  assert.deepEqual(seen, [["Grüße 🎈", 1, null, false]]);
  assert.deepEqual([summary.claimed, summary.acked], [1, 1]);
  assert.deepEqual(fixture.inbox.row(eventId).result, { heard: true });
});

test("a finished event is acked without calling the handler again", async () => {
  const fixture = createFixture();
  const eventId = fixture.inbox.publish();
  let lost = 0;
  fixture.inbox.before = ({ body }) => (body?.ack && lost++ < 1 ? networkFailure() : null);
  let handlerCalls = 0;
  const handler = () => ({ times: ++handlerCalls });
  fixture.client.core.maxRetries = 0;
  await runUntilEmpty(fixture, handler);
  Object.assign(fixture.inbox.row(eventId), { status: "pending", result: null });
  const { summary } = await runUntilEmpty(fixture, handler);
  assert.equal(handlerCalls, 1);
  assert.equal(summary.known, 1);
  assert.deepEqual(fixture.inbox.row(eventId).result, { times: 1 });
});

test("an ack triggers the next claim if the agent was at its max_in_flight", async () => {
  const { clock, inbox, client } = createFixture();
  const first = inbox.publish();
  const atLimit = ok({ events: [], reason: "in_flight", claimable: 1, next_poll_ms: 300_000 });
  inbox.before = ({ path, body }) =>
    path.endsWith("/claim") && !body.ack && inbox.row(first).status === "claimed" ? atLimit : null;
  const starts = [];
  const handler = async () => {
    starts.push(clock.now());
    if (starts.length === 2) return agent.stop();
    inbox.publish();
    await clock.sleep(5);
  };
  const agent = new Agent(client, handler, { stream: false, concurrency: 2, log: recordingLog() });
  await agent.run({ handleSignals: false });
  assert.equal(starts[1] - starts[0], 5);
});

test("stop waits for handlers and releases the events that do not finish", async () => {
  const fixture = createFixture();
  const [quick, slow] = [fixture.inbox.publish({ payload: { s: 5 } }), fixture.inbox.publish({ payload: { s: 1e6 } })];
  const agent = new Agent(
    fixture.client,
    async ({ event }) => {
      if (event.event_id === slow) agent.stop();
      await fixture.clock.sleep(event.payload.s);
    },
    { stream: false, concurrency: 2, drainSeconds: 20, log: recordingLog() },
  );
  const summary = await agent.run({ handleSignals: false });
  assert.equal(fixture.inbox.row(quick).status, "completed");
  assert.equal(fixture.inbox.row(slow).status, "pending");
  assert.equal(fixture.inbox.count("/inbox/release"), 2); // The first was sent at the start.
  assert.deepEqual([summary.claimed, summary.acked], [2, 1]);
  assert.ok(fixture.clock.now() < 1030);
});

test("abandoned leases are acked if finished, and failed otherwise", async () => {
  const fixture = createFixture();
  const ids = [fixture.inbox.publish(), fixture.inbox.publish()];
  await fixture.client.claim({ limit: 2, consumer: "one", leaseSeconds: 600 });
  await fixture.state.add(ids[0], { done: 1 });
  await runUntilEmpty(fixture, () => null, { consumer: "one" });
  assert.deepEqual(fixture.inbox.row(ids[0]).result, { done: 1 });
  assert.equal(requestBodies(fixture.inbox, "release")[0].error.code, "consumer_lost");
});

test("a claim whose response was lost is retried with the same claim_id", async () => {
  const fixture = createFixture();
  fixture.inbox.publish();
  let lost = false;
  fixture.inbox.after = ({ path }, reply) =>
    path.endsWith("/claim") && !lost ? ((lost = true), networkFailure()) : reply;
  const { summary } = await runUntilEmpty(fixture, () => null);
  const ids = requestBodies(fixture.inbox, "claim").map(({ claim_id }) => claim_id);
  assert.equal(ids[0], ids[1]);
  assert.notEqual(ids[1], ids[2]);
  assert.equal(summary.acked, 1);
});

test("after a 410 the worker fetches the whole state and continues from its cursor", async () => {
  const fixture = createFixture();
  fixture.inbox.publish();
  await fixture.state.reset({ cursor: 1, epoch: "ep_0" });
  const entry = (key, version) => ({ project: "demo", key, version, value: version, deleted: false });
  const statePages = [
    { cursor: 1, epoch: "ep_1", memory_revision: 2, memory: [entry("a", 1)], next_page_token: "p2" },
    { memory: [entry("b", 2), entry("a", 3)] },
  ];
  fixture.inbox.before = ({ path, query }) => {
    if (path.endsWith("/state")) return ok(statePages[query.get("page_token") ? 1 : 0]);
    if (!path.endsWith("/memory")) return null;
    assert.equal(query.get("after_revision"), "2");
    return ok({ entries: [entry("c", 4)], memory_revision: 4, has_more: false });
  };
  const recoveries = [];
  await runUntilEmpty(fixture, () => null, { recovery: (gone, state) => recoveries.push([gone.lost.count, state]) });
  const [[lost, state]] = recoveries;
  assert.equal(lost, 0);
  assert.deepEqual(state.memory.map(({ key, version }) => [key, version]).sort(), [
    ["a", 3],
    ["b", 2],
    ["c", 4],
  ]);
  assert.equal(state.memory_revision, 4);
  assert.deepEqual(
    requestBodies(fixture.inbox, "claim")
      .map(({ epoch }) => epoch)
      .slice(0, 2),
    ["ep_0", "ep_1"],
  );
  assert.deepEqual(await fixture.state.position(), { cursor: 1, epoch: "ep_1" });
});

test("lost access is retried and logged once, but a denied first claim ends the run", async () => {
  const fixture = createFixture();
  const log = recordingLog();
  let denials = 0;
  const agent = new Agent(fixture.client, () => null, { stream: false, log });
  fixture.inbox.before = ({ path }) => {
    if (!path.endsWith("/claim") || fixture.inbox.count("/claim") === 1) return null;
    denials += 1;
    if (denials < 5) return problem(403, "insufficient-scope", { required_scope: "agent:demo:claim" });
    if (denials === 6) agent.stop();
    return null;
  };
  await agent.run({ handleSignals: false });
  assert.deepEqual(
    log.warnings.map((text) => text.split(" for ")[0]),
    ["Access denied", "Access restored"],
  );
  fixture.inbox.before = ({ path }) => (path.endsWith("/claim") ? problem(403, "insufficient-scope") : null);
  await assert.rejects(
    new Agent(fixture.client, () => null, { stream: false, log }).run({ handleSignals: false }),
    InsufficientScope,
  );
});

test("untilEmpty does not wait for lost access", async () => {
  const fixture = createFixture();
  const eventId = fixture.inbox.publish();
  fixture.inbox.before = ({ path }) => {
    const isDenied = path.endsWith("/claim") && fixture.inbox.count("/claim") > 1;
    return isDenied ? problem(403, "insufficient-scope", { required_scope: "agent:demo:claim" }) : null;
  };
  await assert.rejects(
    runUntilEmpty(fixture, () => null),
    InsufficientScope,
  );
  assert.deepEqual(fixture.inbox.row(eventId).effects, ["ack"]);
});

test("a denied project is left out of claims for about 20 seconds", async () => {
  const fixture = createFixture();
  const claims = [];
  const agent = new Agent(fixture.client, () => null, { stream: false, projects: ["a", "b"], log: recordingLog() });
  fixture.inbox.before = ({ path, body, at }) => {
    if (!path.endsWith("/claim")) return null;
    claims.push([body.projects.join(), at]);
    if (claims.length === 1 || !body.projects.includes("b")) return null;
    if (claims.length > 4) agent.stop();
    return problem(403, "insufficient-scope", { required_scope: "agent:b:claim" });
  };
  await agent.run({ handleSignals: false });
  assert.deepEqual(
    claims.slice(0, 3).map(([projects]) => projects),
    ["a,b", "a,b", "a"],
  );
  const nextFullClaim = claims.slice(3).find(([projects]) => projects === "a,b");
  assert.ok(nextFullClaim[1] - claims[1][1] >= 16);
});

const createAgent = ({ client }, handler = () => null) =>
  new Agent(client, handler, { stream: false, log: recordingLog() });
const untilEmpty = (fixture, options = {}) =>
  createAgent(fixture).run({ untilEmpty: true, handleSignals: false, ...options });

test("untilEmpty gives up after a minute without a response", async () => {
  const fixture = createFixture();
  fixture.inbox.before = networkFailure;
  const startedAt = fixture.clock.seconds;
  await assert.rejects(untilEmpty(fixture), Unreachable);
  const waited = fixture.clock.seconds - startedAt;
  assert.ok(waited > 10 && waited < 70, `${waited} s`);
});

test("untilEmpty gives up if Retry-After exceeds giveUpSeconds, which must not be negative", async () => {
  const fixture = createFixture();
  fixture.inbox.before = ({ path }) =>
    path.endsWith("/claim") ? problem(503, "overloaded", {}, { "retry-after": "90" }) : null;
  await assert.rejects(untilEmpty(fixture), ServerError);
  assert.equal(fixture.inbox.count("/claim"), 1);
  await assert.rejects(untilEmpty(fixture, { giveUpSeconds: -1 }), ConfigurationError);
});

test("untilEmpty survives a short outage, and a normal run never gives up", async () => {
  const fixture = createFixture();
  fixture.inbox.publish();
  let tries = 0;
  fixture.inbox.before = ({ path }) => (path.endsWith("/claim") && tries++ < 4 ? networkFailure() : null);
  assert.equal((await untilEmpty(fixture)).acked, 1);
  const agent = createAgent(fixture);
  fixture.inbox.before = () => {
    tries += 1;
    if (tries > 200) agent.stop();
    return networkFailure();
  };
  await agent.run({ handleSignals: false });
  assert.ok(tries > 200);
});

test("a mistake in the program is reported by the constructor", () => {
  const fixture = createFixture();
  async function* generator() {}
  for (const handler of [undefined, {}, class {}, generator, generator.bind(null)]) {
    assert.throws(() => new Agent(fixture.client, handler), ConfigurationError);
  }
  for (const options of [{ projects: "mail" }, { recovery: true }, { log: console.log }]) {
    assert.throws(() => new Agent(fixture.client, () => {}, options), ConfigurationError);
  }
});

test("the log escapes control characters", async () => {
  const fixture = createFixture();
  fixture.inbox.publish();
  const lines = [];
  const log = { info() {}, error() {}, warn: (text) => lines.push(text) };
  const failOnce = () => lines.length || assert.fail("\u001b[2J\u202e");
  await runUntilEmpty(fixture, failOnce, { log });
  assert.ok(lines[0].includes(String.raw`\u001b[2J\u202e`));
});
