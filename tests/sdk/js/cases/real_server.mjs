/** Tests against a real server. test_real_server.py starts it and passes its URL and credentials in ACCOUNTS. */
import assert from "node:assert/strict";
import { spawnSync } from "node:child_process";
import { mkdtemp, rm } from "node:fs/promises";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { after, test } from "node:test";

import {
  Agent,
  AttemptFailed,
  Client,
  catchUp,
  getDeliveryReport,
  MemoryView,
  NotFound,
  Outage,
  StaleClaim,
  Turn,
} from "restante-agent";
import { makeDelivery } from "restante-agent/testing";

import { importLib, recordingLog } from "./support.mjs";

const ACCOUNTS = JSON.parse(process.env.ACCOUNTS);
const { project } = ACCOUNTS;
const UNUSUAL_PAYLOAD = {
  type: "odd",
  text: 'Grüße \u2028 "quoted" \\ / 日本 🎈 \u0000\u001b',
  id: 1152921506151679042n,
  small: -0.1e-7,
  nested: [[], {}, null, true],
};
const tempDir = await mkdtemp(join(tmpdir(), "restante-js-"));
after(() => rm(tempDir, { recursive: true }));

const createClient = ({ client_id: clientId, client_secret: clientSecret }, options = {}) =>
  new Client({ baseUrl: ACCOUNTS.url, clientId, clientSecret, stateDir: tempDir, ...options });

test("a published event reaches the handler unchanged, and its turn is committed", async () => {
  const client = createClient(ACCOUNTS.plain);
  const seen = [];
  const agent = new Agent(
    client,
    ({ event, generation, fence }) => {
      if (event.type === "follow") return agent.stop();
      seen.push([event.payload, generation, fence]);
      const follow = { recipients: [client.agentId], project, payload: { type: "follow" } };
      return new Turn({ ack: { fence }, publish: [follow], memory: { last: event.event_id } });
    },
    { log: recordingLog() },
  );
  const running = agent.run({ handleSignals: false });
  while ((await client.inbox.stats()).streams < 1) await new Promise((resolve) => setTimeout(resolve, 50));
  const publication = { recipients: [client.agentId], project, payload: UNUSUAL_PAYLOAD, orderingKey: "k" };
  const published = await client.publish(publication, { idempotencyKey: "once" });
  const again = await client.publish(publication, { idempotencyKey: "once" });
  assert.equal(again.replayed, true);
  const { acked, claimed } = await running;
  assert.deepEqual([acked, claimed], [2, 2]);
  assert.deepEqual(seen, [[UNUSUAL_PAYLOAD, 1, 1]]);
  const [{ event_id: eventId }] = published.events;
  assert.deepEqual((await client.receipts.get(eventId)).result, { fence: 1 });
  const view = new MemoryView();
  await catchUp(client, view);
  assert.equal(view.get(project, "last").value, eventId);
  await assert.rejects(
    client.release(eventId, 1),
    (error) => error instanceof StaleClaim && error.reason === "completed",
  );
  assert.match(client.serverVersion, /^\d/);
  await client.close();
});

test("large integers keep their digits in questions, answers, progress, memory and results", async () => {
  const [client, other] = [ACCOUNTS.integers, ACCOUNTS.echo].map((account) =>
    createClient(account, { state: "memory" }),
  );
  const drain = (owner, handler) => new Agent(owner, handler).run({ untilEmpty: true, handleSignals: false });
  const payload = { ids: [1152921506151679042n, -(2n ** 63n) - 1n, 10n ** 40n + 1n] };
  const sent = await client.publish(client.agentId, payload);
  let event;
  const handle = async (delivery) => {
    event = delivery.event;
    delivery.report(delivery.payload);
    const { value } = await delivery.ask("echo", other.agentId, delivery.payload);
    return new Turn({ ack: value, memory: { ids: event.payload } });
  };
  await drain(client, handle);
  await drain(other, (delivery) => delivery.payload);
  await drain(client, handle);
  const { result } = await client.receipts.get(sent.event_id);
  const { entries } = await client.memory.list();
  assert.deepEqual([event.progress, event.answer.question, result, entries[0].value], Array(4).fill(payload));

  const { answer, ...fields } = event;
  const made = makeDelivery(payload, { answers: { echo: { result, eventId: answer.event_id } } });
  await made.ask("echo", other.agentId, payload);
  assert.deepEqual([Object.keys(made.event).sort(), made.event.answers], [Object.keys(fields).sort(), event.answers]);
});

test("ten concurrent handlers process each ordering key in order", async () => {
  const client = createClient(ACCOUNTS.backlog, { state: "memory" });
  const numbers = Array.from({ length: 40 }, (_, n) => n);
  const recipients = [client.agentId];
  await client.publishMany(
    numbers.map((n) => ({ recipients, project, payload: { type: "n", n }, orderingKey: `k${n % 7}` })),
  );
  const seen = [];
  const handler = ({ event }) => void seen.push(event.payload.n);
  const summary = await new Agent(client, handler, { log: recordingLog(), concurrency: 10 }).run({ untilEmpty: true });
  assert.equal(summary.acked, 40);
  for (const key of numbers.slice(0, 7)) {
    const handled = seen.filter((n) => n % 7 === key);
    assert.deepEqual(
      handled,
      [...handled].sort((a, b) => a - b),
    );
  }
  assert.deepEqual(
    [...seen].sort((a, b) => a - b),
    numbers,
  );
  await client.close();
});

/** Publish events with the payloads {n: 1} to {n: count}, and return their IDs. `fields(n)` adds to a publication. */
async function publishNumbers(client, count, fields = () => ({})) {
  const common = { recipients: [client.agentId], project, type: "n" };
  const numbers = Array.from({ length: count }, (_, index) => index + 1);
  const publications = numbers.map((n) => ({ ...common, payload: { n }, ...fields(n) }));
  return (await client.publishMany(publications)).events.map(({ event_id }) => event_id);
}

/** A worker that the event with n = 10 kills. Its clock stands still, so a busy machine cannot change its batches. */
const POISONED_WORKER = `
import { writeSync } from "node:fs";
import { Agent, Client } from "restante-agent";
const { systemClock } = await import(new URL("lib/timing.js", process.env.PACKAGE_URL));
const client = new Client({ ...JSON.parse(process.argv[1]), clock: { ...systemClock, now: () => 0 } });
await new Agent(client, ({ event }) => {
  writeSync(1, event.payload.n + " ");
  if (event.payload.n === 10) process.kill(process.pid, "SIGKILL");
}).run({ untilEmpty: true });
`;

for (const [account, lastChance] of [
  ["poisoned", 20], // Event 10 is in a claim of events 8 to 15, which all lose an attempt.
  ["lastChance", 12],
]) {
  test(`a poison event quarantines no other event, if event ${lastChance} has a single attempt`, async () => {
    const { client_id: clientId, client_secret: clientSecret } = ACCOUNTS[account];
    const client = createClient(ACCOUNTS[account], { state: "memory" });
    const ids = await publishNumbers(client, 24, (n) => ({
      maxAttempts: { 10: 3, [lastChance]: 1 }[n] ?? 2,
      backoff: { baseSeconds: 0.001, maxSeconds: 0.001 },
    }));
    const options = JSON.stringify({ baseUrl: ACCOUNTS.url, clientId, clientSecret, stateDir: tempDir });
    const argv = ["--input-type=module", "--eval", POISONED_WORKER, options];
    const runs = Array.from({ length: 4 }, () => spawnSync(process.execPath, argv, { encoding: "utf8" }));
    const endings = runs.map(({ signal, status }) => signal ?? status);
    assert.deepEqual(endings, ["SIGKILL", "SIGKILL", "SIGKILL", 0], runs.at(-1).stderr);
    const handled = runs.flatMap(({ stdout }) => stdout.split(" ").filter(Boolean).map(Number));
    for (const [index, eventId] of ids.entries()) {
      const actual = [(await client.events.get(eventId)).status, handled.filter((n) => n === index + 1).length];
      assert.deepEqual(actual, index + 1 === 10 ? ["quarantined", 3] : ["completed", 1], `event ${index + 1}`);
    }
    const { attempts } = await client.events.get(ids[12]);
    assert.equal(attempts, lastChance === 20 ? 2 : 1, "Event 13 loses an attempt only if it was prefetched.");
    await client.close();
  });
}

test("releasing an unstarted event more than 100 times does not quarantine it", async () => {
  const { releaseUnstarted } = await importLib("prefetch");
  const client = createClient(ACCOUNTS.released, { state: "memory" });
  await publishNumbers(client, 1, () => ({ maxAttempts: 1 }));
  for (let claims = 0; claims < 102; claims += 1) {
    const [event] = (await client.claim()).events;
    const { status } = await client.release(event.event_id, event.claim_generation, releaseUnstarted(event));
    assert.equal(status, "pending");
  }
  await client.close();
});

test("a position from another epoch is replaced with the state's position", async () => {
  const client = createClient(ACCOUNTS.plain);
  await client.publish({ recipients: [client.agentId], project, payload: { type: "n" } });
  await client.core.store.use(console, (state) => state.reset({ cursor: 1, epoch: "ep_of_another_history" }));
  const recoveries = [];
  const recovery = (gone, state) => recoveries.push([gone.reason, state.memory.map(({ key }) => key)]);
  const summary = await new Agent(client, () => null, { log: recordingLog(), stream: false, recovery }).run({
    untilEmpty: true,
  });
  assert.equal(summary.acked, 1);
  assert.deepEqual(recoveries, [["epoch", ["last"]]]);
  assert.notEqual((await client.core.store.use(console, (state) => state.position())).epoch, "ep_of_another_history");
  await client.close();
});

test("a tenant that requires signatures refuses no request", async () => {
  const statuses = [];
  const recordStatus = async (url, options) => {
    const response = await fetch(url, options);
    statuses.push(response.status);
    return response;
  };
  const client = createClient(ACCOUNTS.strict, { fetch: recordStatus });
  await client.publish({ recipients: [client.agentId], project, payload: { type: "n", text: "Grüße" } });
  const { events } = await client.claim({ limit: 5, leaseSeconds: 60 });
  assert.equal(events.at(-1).producer.signed, true);
  await client.memory.put("a/b c+d%é", 1, { notify: true }); // The signature covers the encoded path and the query.
  for await (const { kind } of await client.subscribe()) {
    assert.equal(kind, "ready");
    break;
  }
  await assert.rejects(client.events.get(`evt_${"0".repeat(32)}`), NotFound);
  assert.ok(statuses.length > 5 && !statuses.includes(401), `${statuses}`);
  await client.close();
});

test("two agents that ask each other from their handlers both finish", async () => {
  const clients = [createClient(ACCOUNTS.left), createClient(ACCOUNTS.right)];
  const [producer] = clients;
  const { events } = await producer.publishMany([
    { recipients: ["left"], type: "task", payload: { peer: "right" } },
    { recipients: ["right"], type: "task", payload: { peer: "left" } },
  ]);
  const handlerOf =
    (client) =>
    ({ event }) =>
      event.type === "task" ? client.ask(event.payload.peer, {}) : event.causation_id;
  const agents = clients.map((client) => new Agent(client, handlerOf(client), { log: recordingLog() }));
  const running = agents.map((agent) => agent.run({ handleSignals: false }));
  try {
    for (const { event_id } of events) assert.equal(await producer.waitForResult(event_id), event_id);
  } finally {
    for (const agent of agents) agent.stop();
    await Promise.all(running);
  }
});

test("the directory, assignments, reports and rooms accept names", async () => {
  const [left, right] = [createClient(ACCOUNTS.left), createClient(ACCOUNTS.right)];
  const claimOne = async (client) => (await client.claim({ limit: 1, waitSeconds: 30 })).events[0];
  const answer = async (client, result) => {
    const event = await claimOne(client);
    await client.ack(event.event_id, event.claim_generation, { result });
    return event;
  };
  assert.deepEqual(
    (await left.agents.list({ capability: "sum" })).map(({ name }) => name),
    ["left", "right"],
  );
  await assert.rejects(left.ask({ capability: "none" }, {}), { name: "AskFailed", status: "unroutable" });

  const inOrder = { candidates: ["left", "right"], policy: "in_order", timeout: 0 };
  const { eventId, assignmentId } = await left.ask({ capability: "sum" }, {}, inOrder).catch((error) => error);
  await left.reject(eventId, (await claimOne(left)).claim_generation, { reason: "Cannot add." });
  await answer(right, 5);
  assert.deepEqual([await left.waitForResult(eventId), await left.waitForResult(assignmentId)], [5, 5]);
  const { assignment_id } = await left.assignments.create({}, { candidates: ["right"] });
  assert.equal((await left.assignments.cancel(assignment_id, { reason: "No." })).state, "cancelled");

  await Promise.all([left.ask("right", {}, { report: ["completed"] }), answer(right, "late")]);
  const report = await answer(left);
  assert.equal(getDeliveryReport(report).result, "late");

  const { room_id } = await left.rooms.create("team");
  await left.rooms.addMember(room_id, "right");
  await left.withOptions({ causedBy: report.event_id }).rooms.post(room_id, "Hello");
  const post = await answer(right);
  assert.deepEqual([post.causation_id, post.hops, getDeliveryReport(post)], [report.event_id, 1, null]);
  assert.equal((await right.rooms.listPosts(room_id)).posts[0].content, "Hello");
  assert.deepEqual(
    (await right.rooms.list()).map(({ name }) => name),
    ["team"],
  );
  await left.rooms.removeMember(room_id, "right");
  await assert.rejects(right.rooms.get(room_id), NotFound);

  const note = { recipients: ["right"], type: "note", payload: {} };
  const publishOnce = (causedBy) => left.withOptions({ causedBy }).publish(note, { idempotencyKey: "note" });
  assert.equal((await publishOnce("a")).events[0].event_id, (await publishOnce("b")).events[0].event_id);
});

test("a schedule is created and deleted once although responses are lost", async () => {
  const lost = new Set();
  const losingFetch = async (url, request) => {
    const response = await fetch(url, request);
    if (!String(url).includes("/schedules") || lost.has(request.method)) return response;
    lost.add(request.method);
    await response.text();
    throw new TypeError("fetch failed");
  };
  const client = createClient(ACCOUNTS.left, { fetch: losingFetch, random: () => 0 });
  const event = { recipients: ["right"], type: "tick", payload: { n: 1 } };
  const { schedule_id, next_at } = await client.schedules.create("leap", "0 0 29 2 *", event);
  assert.deepEqual(
    (await client.schedules.list()).map((found) => found.schedule_id),
    [schedule_id],
  );
  assert.equal((await client.schedules.pause(schedule_id)).paused, true);
  assert.equal((await client.schedules.resume(schedule_id)).next_at, next_at);
  assert.deepEqual((await client.schedules.get(schedule_id)).event.payload, event.payload);
  const changed = await client.schedules.update(schedule_id, { cron: "0 1 29 2 *", event: { ...event, priority: 2 } });
  assert.deepEqual([changed.cron, changed.event.priority], ["0 1 29 2 *", 2]);
  assert.deepEqual(await client.schedules.delete(schedule_id), { schedule_id, deleted: true });
  await assert.rejects(client.schedules.delete(schedule_id), NotFound);
  assert.deepEqual([...lost], ["POST", "GET", "PATCH", "DELETE"]);
});

test("twenty events survive an outage without using an attempt", async () => {
  const client = createClient(ACCOUNTS.outage, { state: "memory" });
  const publication = { recipients: [client.agentId], project, payload: { type: "n" }, maxAttempts: 1 };
  await client.publishMany(Array(20).fill(publication));
  const attempts = [];
  const handler = ({ event }) => {
    if (attempts.push(event.attempts) <= 2) throw new Outage("down", 1);
  };
  const summary = await new Agent(client, handler, { log: recordingLog() }).run({ untilEmpty: true });
  assert.deepEqual([summary.acked, summary.released, attempts], [20, 2, Array(22).fill(1)]);
  await client.close();
});

test("options are renamed at every level, and the application's data never is", async () => {
  const client = createClient(ACCOUNTS.names, { state: "memory" });
  const data = { camelCase: [{ snake_case: null, orderingKey: 1 }] };
  const options = { orderingKey: "k", correlationId: "c", expiresAt: new Date(Date.now() + 3_600_000) };
  const { event_id: eventId } = await client.publish(client.agentId, data, options);
  const page = await client.events.list({ afterCursor: 0 });
  assert.deepEqual([page.events[0].payload, page.events[0].ordering_key], [data, "k"]);
  assert.equal(await client.events.listIfChanged(page.etag, { afterCursor: 0 }), null);
  await client.claim({ leaseSeconds: 60 });
  const failure = new AttemptFailed("busy", "Try again.", { delaySeconds: 0 });
  await client.release(eventId, 1, { error: failure });
  const handle = (delivery) => {
    delivery.report(data);
    delivery.run = { inputTokens: 1, costUsd: 0.5 };
    return delivery.attempts === 2 ? new Turn({ release: failure, memory: { lastSeen: data } }) : data;
  };
  await new Agent(client, handle, { log: recordingLog() }).run({ untilEmpty: true });
  const receipt = await client.receipts.get(eventId, { waitSeconds: 1 });
  assert.deepEqual([receipt.result, receipt.progress, receipt.attempts], [data, data, 3]);
  assert.deepEqual((await client.memory.patch("lastSeen", { oneMore: 1 })).value, { ...data, oneMore: 1 });
  const { room_id } = await client.rooms.create("names");
  assert.deepEqual((await client.rooms.post(room_id, data)).content, data);
  assert.equal((await client.inbox.commit(1)).completed, 0);
  await assert.rejects(client.publish(client.agentId, {}, { orderKey: "k" }), /order_key/);
  await assert.rejects(client.receipts.get(eventId, { wait: 1 }), /wait/);
  await assert.rejects(client.ack(eventId, 3, { results: 1 }), /results/);
});

test("the callback methods request their own scope", async () => {
  const { callbacks } = createClient(ACCOUNTS.names);
  assert.deepEqual(await callbacks.list({ project }), []);
  await assert.rejects(callbacks.update(`cb_${"0".repeat(32)}`, { project, timeoutSeconds: 90 }), NotFound);
  await assert.rejects(callbacks.delete(`cbk_${"0".repeat(32)}`, { project }), NotFound);
  const created = callbacks.create("https://10.0.0.1/", "s".repeat(32), { projects: [project], maxInFlight: 1 });
  await assert.rejects(created, (error) => error.status === 422 && error.slug !== "validation-error");
});

test("results iterate, and every method that settles accepts a claimed event", async () => {
  const client = createClient(ACCOUNTS.loop);
  const sent = await client.publishMany(Array.from({ length: 8 }, (_, n) => ({ to: client.agentId, payload: { n } })));
  await client.events.cancel([...sent].at(-1).event_id);
  const claim = await client.claim();
  assert.deepEqual([sent.length, claim.length, (await client.leases.list()).length], [8, 7, 7]);

  const [acked, released, rejected, settled, delayed, turned, carried] = claim;
  assert.equal(claim[0], acked);
  await assert.rejects(client.ack(acked, { ok: true }), /takes { result, run }, not ok/);
  await assert.rejects(client.events.cancel(acked.event_id, "why"), /takes { reason, project }/);
  await client.renew(acked, { progress: "half way" });
  assert.deepEqual((await client.receipts.get(acked.event_id)).progress, { message: "half way" });
  await client.ack(acked, { result: 1 });
  await client.release(released, { delaySeconds: 600 });
  await client.reject(rejected, { reason: "no" });
  await client.leases.settle({ ack: [{ ...settled, result: 2 }], release: [{ ...delayed, delaySeconds: 600 }] });
  await client.leases.turn({ ack: [turned], memory: [{ key: "count", value: 1 }] });
  assert.equal((await client.claim({ ack: [carried] })).length, 0);

  const statuses = Array.from(await client.events.list(), ({ status }) => status).join(" ");
  assert.equal(statuses, "completed pending quarantined completed pending completed completed cancelled");
  assert.equal((await client.receipts.get(settled.event_id)).result, 2);
  assert.equal((await client.receipts.list({ recipient: client.agentId })).length, 8);
  assert.deepEqual(
    Array.from(await client.memory.list(), ({ key }) => key),
    ["count"],
  );
  const room = await client.rooms.create("loop");
  await client.rooms.post(room.room_id, "Hello");
  assert.equal((await client.rooms.listPosts(room.room_id)).length, 1);
  await assert.rejects(client.ack(claim), /one claimed event/);
  await assert.rejects(client.ack(acked.event_id, { result: 1 }), /one claimed event/);
});
