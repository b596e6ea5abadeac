/** Settling: how a handler's return value or error becomes an ack, release, reject or turn. */
import assert from "node:assert/strict";
import { test } from "node:test";

import { Ack, Agent, AttemptFailed, Outage, Reject, Release, Turn } from "restante-agent";

import {
  AGENT,
  createFixture,
  networkFailure,
  ok,
  problem,
  recordingLog,
  runUntilEmpty,
  settlements,
  settlementsIn,
} from "./support.mjs";

/** Run `handler` for the first attempt of one event. Returns the summary, the last error sent and the warnings. */
async function handleOnce(handler, before = () => null, options = {}) {
  const { client, inbox } = createFixture(options);
  const log = recordingLog();
  inbox.publish();
  inbox.before = before;
  const agent = new Agent(client, ({ generation }) => (generation > 1 ? null : handler()), { stream: false, log });
  const summary = await agent.run({ untilEmpty: true, handleSignals: false });
  const failure = settlements(inbox, "release").findLast(({ error }) => error)?.error;
  return { ...summary, failure, warnings: log.warnings.join("\n") };
}

function assertFailedWith({ failed, failure, warnings }, pattern) {
  assert.equal(failed, 1, String(pattern));
  assert.match(failure.message, pattern);
  assert.match(warnings, pattern);
}

const throwing = (thrown) => () => Promise.reject(thrown);
const turnForOtherProject = () => new Turn({ publish: [{ recipients: [AGENT], project: "other", payload: {} }] });
const INVALID_SCOPE = { error: "invalid_scope", error_description: "The scope agent:other:publish is not granted." };

test("the handler's return value or error decides how the event is settled", async () => {
  const fixture = createFixture();
  const handlers = [
    () => undefined,
    () => new Ack({ n: 1 }),
    () => new Reject("never"),
    () => {
      throw new RangeError("too far");
    },
    () => {
      throw new AttemptFailed("no_stock", "none left", { outcome: "none", delaySeconds: 1000 });
    },
    () => new Release({ delaySeconds: 1000 }),
    () => 7,
    () => ({ text: "x".repeat(9000) }),
  ];
  const ids = handlers.map((_, number) => fixture.inbox.publish({ payload: { number } }));
  const attempted = new Set();
  const { summary } = await runUntilEmpty(fixture, ({ event }) => {
    if (attempted.has(event.event_id)) return null;
    attempted.add(event.event_id);
    return handlers[event.payload.number]();
  });
  const [, acked, rejected, , failed, later, , large] = ids.map((id) => fixture.inbox.row(id));
  assert.deepEqual(acked.result, { n: 1 });
  assert.deepEqual([rejected.status, rejected.reason], ["quarantined", "never"]);
  const { trace, ...failure } = failed.error;
  assert.match(trace, /^AttemptFailed: no_stock/);
  assert.deepEqual(failure, { code: "no_stock", message: "none left", outcome: "none" });
  assert.equal(later.status, "pending");
  assert.equal(large.result.text.length, 9000);
  const codes = settlements(fixture.inbox, "release")
    .filter(({ error, delay_seconds }) => error || delay_seconds) // The others are prefetched events.
    .map(({ error }) => error?.code);
  assert.deepEqual(codes, ["RangeError", "no_stock", undefined]);
  assert.deepEqual([summary.acked, summary.rejected, summary.failed, summary.released], [5, 1, 2, 1]);
});

test("a result that cannot be stored rejects the event with a warning", async () => {
  const before = (request) =>
    settlementsIn(request, "ack")[0]?.result?.refused ? problem(400, "malformed-json") : null;
  for (const result of [{ a: NaN }, { refused: true }]) {
    const { claimed, rejected, warnings } = await handleOnce(() => result, before);
    assert.deepEqual([claimed, rejected], [1, 1]);
    assert.match(warnings, /^The result cannot be stored event_id=evt_\w+ reason=result_invalid/);
  }
});

test("a turn is one idempotent request, and a turn conflict fails the attempt", async () => {
  const fixture = createFixture();
  const eventId = fixture.inbox.publish();
  const responses = [
    networkFailure,
    () => problem(409, "turn-conflict", { failures: [{ part: "memory", index: 0, problem: {} }] }),
  ];
  fixture.inbox.before = ({ path }) => (path.endsWith("/turn") ? responses.shift()() : null);
  const { summary } = await runUntilEmpty(fixture, (delivery) => {
    if (delivery.generation > 1) return null;
    const publish = [{ recipients: [AGENT], project: "demo", payload: { type: "next" } }];
    return new Turn({ ack: { a: 1 }, publish, memory: { seen: 1, old: null } });
  });
  const turns = fixture.inbox.requests.filter(({ path }) => path.endsWith("/turn"));
  assert.deepEqual(new Set(turns.map(({ headers }) => headers["idempotency-key"])), new Set([`turn-${eventId}-1`]));
  assert.deepEqual(turns[0].body.ack, [{ event_id: eventId, claim_generation: 1, result: { a: 1 } }]);
  assert.deepEqual(turns[0].body.memory[1], { project: "demo", key: "old", value: null });
  const scope = "scope=agent%3Ademo%3Aclaim+agent%3Ademo%3Amemory+agent%3Ademo%3Apublish";
  assert.ok(fixture.inbox.requests.some(({ path, body }) => path === "/oauth/token" && body.includes(scope)));
  assert.equal(settlements(fixture.inbox, "release")[0].error.code, "turn_conflict");
  assert.deepEqual([summary.failed, summary.acked], [1, 1]);
});

test("a turn without a grant fails the attempt, unless the claim grant is missing too", async () => {
  const forbidden = problem(403, "insufficient-scope", { detail: "agent:other:publish" });
  for (const before of [
    ({ path }) => (path.endsWith("/turn") ? forbidden : null),
    ({ path, body }) =>
      path === "/oauth/token" && body.includes("other") ? { status: 400, body: INVALID_SCOPE } : null,
  ]) {
    const result = await handleOnce(turnForOtherProject, before);
    assertFailedWith(result, /scope/);
    assert.match(result.failure.message, /agent:other:publish/);
  }
  const responses = [forbidden, forbidden, ok({})];
  const restored = await handleOnce(turnForOtherProject, ({ path, body }) =>
    path.endsWith("/turn") || body?.error ? responses.shift() : null,
  );
  assert.deepEqual([restored.claimed, restored.acked, restored.failed], [1, 1, 0]);
});

test("a turn fails the attempt if the token function returns invalid_scope", async () => {
  const token = async ({ scope }) => (scope ? INVALID_SCOPE : { access_token: "token-1" });
  const page = { clientId: undefined, clientSecret: undefined, agentId: AGENT, token };
  assertFailedWith(await handleOnce(turnForOtherProject, undefined, page), /invalid_scope/);
});

test("an invalid release fails the attempt and names the field", async () => {
  const invalid = (pointer) => problem(422, "validation-error", { errors: [{ pointer, detail: "is wrong" }] });
  const before = (request) => {
    const [release] = settlementsIn(request, "release");
    if (release?.delay_seconds < 0) return invalid("/delay_seconds");
    return release?.error?.outcome === "timeout" ? invalid("/error/outcome") : null;
  };
  assertFailedWith(await handleOnce(() => new Release({ delaySeconds: -1 }), before), /delay_seconds/);
  assertFailedWith(
    await handleOnce(throwing(new AttemptFailed("c", "m", { outcome: "timeout" })), before),
    /error.outcome/,
  );
});

test("any thrown value and any invalid option fails the attempt", async () => {
  const { proxy, revoke } = Proxy.revocable({}, {});
  revoke();
  for (const [handler, pattern] of [
    ...[Object.create(null), { toString: 1 }, proxy].map((odd) => [throwing(odd), /cannot be converted/]),
    [throwing(Symbol("odd")), /odd/],
    [() => new Release({ delay_seconds: 60 }), /not delay_seconds/],
    [() => new Release({ error: { code: "c" } }), /not error/],
    [() => new Release({ delaySeconds: NaN }), /must be a number/],
    [() => new AttemptFailed("busy", { delaySeconds: 60 }), /AttemptFailed\(code, message, options\)/],
    [() => new AttemptFailed("busy", new Error("the cause")), /the cause/],
    [() => new Release(60), /takes . delaySeconds/],
    [() => new Turn({ publications: [] }), /not publications/],
    [() => new Turn({ publish: {} }), /must be an array/],
    [() => new Turn({ publish: [null] }), /payload must be an object/],
    [() => new Turn({ memory: [{ key: "k", project: 1 }] }), /project must be a string/],
    [() => new Turn({ release: { delay_seconds: 1 } }), /must be a Release/],
  ]) {
    assertFailedWith(await handleOnce(handler), pattern);
  }
  const withSet = await handleOnce(() => new Turn({ memory: { seen: new Set([1]) } }));
  assert.match(withSet.failure.message, /memory.seen is of type Set/);
  const { failure } = await handleOnce(throwing(new Error(`${"🎈".repeat(1600)}a`)));
  assert.doesNotMatch(failure.message, /\p{Surrogate}/u);
  const loneSurrogate = await handleOnce(throwing(new AttemptFailed("odd", "half of \uD83D")));
  assert.equal(loneSurrogate.failure.message, "half of \uFFFD");
});

test("a thrown error's stack is sent with its causes, and fits into 16 KiB", async () => {
  for (const message of ["short", "🎈".repeat(20_000), "line\n".repeat(20_000)]) {
    const { failure } = await handleOnce(throwing(new RangeError(message, { cause: new TypeError("inner") })));
    assert.match(failure.trace, /^RangeError: .*settle\.test\.mjs.*Caused by: TypeError: inner/s);
    assert.ok(Buffer.byteLength(failure.trace) <= 16_384);
  }
});

test("no trace is sent with sendTraces: false", async () => {
  const { client, inbox } = createFixture();
  inbox.publish();
  const handler = ({ generation }) => (generation > 1 ? null : Promise.reject(new Error("no")));
  const agent = new Agent(client, handler, { stream: false, sendTraces: false, log: recordingLog() });
  await agent.run({ untilEmpty: true, handleSignals: false });
  assert.deepEqual(settlements(inbox, "release")[0].error, { code: "Error", message: "no", outcome: "failed" });
});

test("an outage is logged once, and so is its end", async () => {
  let failures = 0;
  const { warnings } = await handleOnce(
    () => void (failures = 5),
    () => (failures-- > 0 ? networkFailure() : null),
  );
  assert.match(
    warnings,
    /^The server became unavailable at \S+Z\..*\nThe server is available again at \S+Z, after \d+ s\.$/,
  );
});

test("an outcome can be returned or thrown, as an instance or as its class", async () => {
  for (const [Outcome, key] of [
    [Reject, "rejected"],
    [Release, "released"],
    [AttemptFailed, "failed"],
  ]) {
    for (const handler of [() => Outcome, () => new Outcome(), throwing(Outcome), throwing(new Outcome())]) {
      const summary = await handleOnce(handler);
      assert.deepEqual([summary[key], summary.failed], [1, Number(key === "failed")], Outcome.name);
    }
  }
});

test("an outcome that a framework catches is logged", async () => {
  for (const Outcome of [Reject, Release, AttemptFailed, Outage]) {
    const tool = async () => {
      await null;
      throw new Outcome();
    };
    const { acked, warnings } = await handleOnce(() => tool().catch(() => "The tool failed."));
    assert.equal(acked, 1);
    assert.match(warnings, new RegExp(`outcome=${Outcome.name}`));
  }
});

test("an outcome that takes effect is not logged as unused", async () => {
  for (const handler of [() => 7, () => new Reject(), () => new Turn({ release: new Release() })]) {
    assert.doesNotMatch((await handleOnce(handler)).warnings, /outcome=/);
  }
});

test("success must be returned, because throwing rolls back the work", async () => {
  for (const thrown of [Ack, new Ack(), Turn, new Turn()]) {
    assertFailedWith(await handleOnce(throwing(thrown)), /Return an Ack or a Turn/);
  }
  assert.equal((await handleOnce(() => Ack)).failed, 0);
});

test("a delivery has the fields of its event", async () => {
  const { client, inbox } = createFixture();
  inbox.publish();
  const handle = ({ event, payload, event_id }) =>
    assert.deepEqual([payload, event_id], [event.payload, event.event_id]);
  const summary = await new Agent(client, handle, { stream: false }).run({ untilEmpty: true, handleSignals: false });
  assert.equal(summary.acked, 1);
});

test("a Release without a delay waits longer on each repeat, and a delay of 0 is immediate", async () => {
  for (const [repeats, seconds] of [
    [0, 1],
    [1, 2],
    [8, 256],
    [9, 300],
  ]) {
    const { client, inbox } = createFixture();
    inbox.publish();
    const outcomes = [...Array(repeats).fill(new Release({ delaySeconds: 0 })), new Release()];
    const agent = new Agent(client, () => outcomes.shift(), { stream: false, log: recordingLog() });
    await agent.run({ untilEmpty: true, handleSignals: false });
    const delays = settlements(inbox, "release").map(({ delay_seconds }) => delay_seconds);
    assert.deepEqual(delays, [...Array(repeats).fill(0), seconds]);
  }
});

test("only an unexpected error logs its stack trace", async () => {
  const deliberate = await handleOnce(() => Promise.reject(new AttemptFailed("busy", "Try later.")));
  assert.match(deliberate.warnings, /Handler failed .*busy: Try later\.$/);
  assert.match(deliberate.failure.trace, /settle\.test\.mjs/);
  assert.match((await handleOnce(() => Promise.reject(new Error("bug")))).warnings, /settle\.test\.mjs/);
});
