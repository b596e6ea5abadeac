/** The client: options, idempotent retries and request headers. */
import assert from "node:assert/strict";
import { test } from "node:test";

import { Agent, Client, ConfigurationError, StaleClaim } from "restante-agent";
import { TimedOut } from "restante-agent/errors";

import { AGENT, createFixture, networkFailure, ok, problem, requestBodies, runUntilEmpty } from "./support.mjs";

test("an unsafe URL and conflicting credentials are rejected", () => {
  const construct = (options) => () => new Client({ clientId: AGENT, clientSecret: "s", ...options });
  for (const url of [
    "http://inbox.example",
    "ftp://inbox.example",
    "https://inbox.example/api",
    "https://u:p@inbox.example",
    "x",
  ]) {
    assert.throws(construct({ baseUrl: url }), ConfigurationError, url);
  }
  assert.throws(construct({ baseUrl: "https://inbox.example", token: async () => ({}) }), /either clientId/);
  assert.equal(construct({ baseUrl: "https://inbox.example/" })().core.baseUrl, "https://inbox.example");
});

test("schedules.create with a single object shows its usage", async () => {
  const created = createFixture().client.schedules.create({ name: "daily", cron: "@daily", to: AGENT, payload: {} });
  await assert.rejects(created, /schedules.create\(name, cron, /);
});

test("publish is retried with the same idempotency key and respects Retry-After", async () => {
  const { clock, inbox, client } = createFixture();
  const failures = [
    () => problem(503, "outcome-unknown"),
    () => problem(429, "rate-limited", {}, { "retry-after": "7" }),
    networkFailure,
  ];
  inbox.before = ({ path }) => (path === "/api/v1/events" ? (failures.shift()?.() ?? null) : null);
  const published = await client.publish({ recipients: [AGENT], project: "demo", payload: { n: 1 } });
  const keys = inbox.requests
    .filter(({ path }) => path === "/api/v1/events")
    .map(({ headers }) => headers["idempotency-key"]);
  assert.equal(keys.length, 4);
  assert.deepEqual(new Set(keys), new Set([published.idempotency_key]));
  assert.equal(inbox.rows.size, 1);
  assert.equal(clock.slept.length, 3);
  assert.ok(clock.slept[1] >= 7 && clock.slept[1] <= 7 * 1.25);
  assert.equal(inbox.requests[0].body, "grant_type=client_credentials&scope=agent%3Ademo%3Apublish");
});

test("a retried claim returns the same events", async () => {
  const { inbox, client } = createFixture();
  inbox.publish();
  inbox.publish();
  let lost = false;
  inbox.after = ({ path }, reply) => (path.endsWith("/claim") && !lost ? ((lost = true), networkFailure()) : reply);
  const claim = await client.claim({ limit: 1, leaseSeconds: 60 });
  assert.equal(claim.events.length, 1);
  assert.equal([...inbox.rows.values()].filter(({ status }) => status === "claimed").length, 1);
});

test("a release whose response was lost succeeds, but a second release is stale", async () => {
  const { inbox, client } = createFixture();
  const eventId = inbox.publish();
  await client.claim({ limit: 1, leaseSeconds: 60 });
  let lost = false;
  inbox.after = ({ path }, reply) => (path.endsWith("/release") && !lost ? ((lost = true), networkFailure()) : reply);
  assert.equal((await client.release(eventId, 1)).status, "pending");
  await assert.rejects(client.release(eventId, 1), (error) => {
    assert.ok(error instanceof StaleClaim);
    return error.reason === "released" && error.currentGeneration === 1;
  });
});

test("a validation error is not retried and lists the invalid fields", async () => {
  const { inbox, client } = createFixture();
  inbox.before = ({ path }) =>
    path.endsWith("/stats")
      ? problem(422, "validation-error", { errors: [{ pointer: "/limit", detail: "too large" }] })
      : null;
  await assert.rejects(client.inbox.stats(), (error) => error.errors[0].pointer === "/limit");
  assert.equal(inbox.count("/stats"), 1);
});

test("a request without a response times out", async () => {
  const { inbox, client } = createFixture({ maxRetries: 0 });
  const { fetch } = inbox;
  client.core.fetch = async (url, options) => {
    if (!url.endsWith("/stats")) return fetch(url, options);
    return new Promise((_, reject) => options.signal.addEventListener("abort", () => reject(options.signal.reason)));
  };
  await assert.rejects(client.inbox.stats(), TimedOut);
});

test("ifVersion becomes If-Match, or If-None-Match for version 0", async () => {
  const { inbox, client } = createFixture();
  inbox.before = ({ path }) => (path.includes("/memory/") ? { status: 200, body: { version: 4 } } : null);
  await client.memory.put("a/b", { n: 1 }, { project: "demo", ifVersion: 3 });
  await client.memory.put("a/b", null, { project: "demo", ifVersion: 0, notify: true });
  const [, first, second] = inbox.requests;
  assert.equal(first.path, `/api/v1/agents/${AGENT}/memory/demo/a%2Fb`);
  assert.equal(first.headers["if-match"], '"3"');
  assert.equal(second.headers["if-none-match"], "*");
  assert.equal(second.query.get("notify"), "true");
  assert.deepEqual(second.body, { value: null });
});

test("every form of publish sends the same request and returns the event's ID", async () => {
  const message = { project: "demo", type: "message", payload: { n: 1 } };
  for (const args of [
    [AGENT, { n: 1 }, { project: "demo", idempotencyKey: "k" }],
    [[AGENT], { n: 1 }, { project: "demo", idempotencyKey: "k" }],
    [{ to: AGENT, payload: { n: 1 }, project: "demo" }, { idempotencyKey: "k" }],
    [{ ...message, to: AGENT }, { idempotencyKey: "k" }],
    [{ ...message, recipients: AGENT }, { idempotencyKey: "k" }],
    [message, { to: AGENT, idempotencyKey: "k" }],
  ]) {
    const { inbox, client } = createFixture();
    const sent = await client.publish(...args);
    assert.deepEqual(inbox.requests.at(-1).body, { ...message, recipients: [AGENT] });
    assert.deepEqual([sent.event_id, sent.idempotency_key], [sent.events[0].event_id, "k"]);
  }
});

test("a mistake in a call gets an error that names the remedy", async () => {
  const { client } = createFixture();
  await assert.rejects(client.publish(AGENT, "Hello"), /payload must be an object/);
  await assert.rejects(client.publish(), /payload must be an object/);
  await assert.rejects(client.publish([{ to: AGENT, payload: {} }]), /publishMany/);
  await assert.rejects(client.memory.put("k", 1, { project: "demo", if_version: 1 }), /ifVersion.*not if_version/);
  assert.throws(() => new Client({ baseURL: "https://inbox.example" }), /baseUrl.*not baseURL/);
  assert.throws(() => createFixture({ timeout: 20_000 }), /in seconds/);
  assert.throws(() => client.withOptions({ maxRetries: -1 }), /maxRetries must be/);
  assert.throws(() => new Agent(client, () => {}, { lease_seconds: 5 }), /leaseSeconds.*not lease_seconds/);
  await assert.rejects(client.receipts.get({ event_id: "evt_1" }), /its event_id/);
});

test("maxRetries counts the attempts after the first", async () => {
  for (const [maxRetries, attempts] of [
    [undefined, 6],
    [0, 1],
    [2, 3],
    [{ attempts: 2 }, 2],
  ]) {
    const { inbox, client } = createFixture();
    inbox.before = ({ path }) => (path.endsWith("/stats") ? networkFailure() : null);
    await assert.rejects(client.withOptions({ maxRetries }).inbox.stats(), { name: "Unreachable" });
    assert.equal(inbox.count("/stats"), attempts);
  }
});

test("a publication's own idempotency key is sent alike alone and in a batch", async () => {
  const { inbox, client } = createFixture();
  const publication = { to: AGENT, project: "demo", payload: {}, idempotencyKey: "k" };
  await client.publish(publication);
  await client.publishMany([publication]);
  const [alone, batch] = inbox.requests.slice(-2).map(({ body }) => body);
  assert.deepEqual([alone.idempotency_key, batch.events], ["k", [alone]]);
});

test("in a handler, a memory call without a project uses the event's project", async () => {
  const { inbox, client } = createFixture();
  inbox.publish({ project: "hr" });
  inbox.before = ({ path }) => (path.includes("/memory/") ? ok({ version: 1 }) : null);
  await runUntilEmpty({ client }, async () => {
    await client.memory.get("count");
    await client.memory.put("count", 1);
    await client.memory.patch("count", {});
    await client.memory.delete("count");
    await client.memory.get("count", { project: "mail" });
    await createFixture({ clientId: "agt_other", fetch: inbox.fetch }).client.memory.get("count");
  });
  await client.memory.get("count");
  const projects = inbox.requests.flatMap(({ path }) => /\/memory\/(.*)\//.exec(path)?.[1] ?? []);
  assert.deepEqual(projects, ["hr", "hr", "hr", "hr", "mail", "~", "~"]);
});

test("a turn's omitted projects are those of its claimed event", async () => {
  const { inbox, client } = createFixture();
  inbox.publish({ project: "hr" });
  inbox.before = ({ path }) => (path.endsWith("/turn") ? ok({}) : null);
  const { events } = await client.claim({ leaseSeconds: 60 });
  await client.leases.turn({
    ack: events,
    memory: [{ key: "count", value: 1 }],
    publish: [{ to: AGENT, payload: {} }],
  });
  const [{ memory, publish }] = requestBodies(inbox, "turn");
  assert.deepEqual([memory[0].project, publish[0].project], ["hr", "hr"]);
});
