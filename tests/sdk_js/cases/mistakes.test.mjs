/** What a handler gets wrong costs one attempt and is named: it neither hangs nor ends the runner. */
import assert from "node:assert/strict";
import { test } from "node:test";

import { Agent, AttemptFailed, Reject, Release, Turn } from "restante-agent";

import { AGENT, ok, problem, quiet, stage } from "./fake.mjs";

/** One event, which `handler` has at its first claim: the summary, the last failure that was sent, the warnings. */
async function once(handler, before = () => null, options = {}) {
  const { client, inbox } = stage(options);
  const log = quiet();
  inbox.publish();
  inbox.before = before;
  const agent = new Agent(client, ({ generation }) => (generation > 1 ? null : handler()), { stream: false, log });
  const summary = await agent.run({ untilEmpty: true, handleSignals: false });
  const failure = inbox.requests.findLast(({ body }) => body?.error)?.body.error;
  return { ...summary, failure, warned: log.said.join("\n") };
}

function assertNamed({ failed, failure, warned }, named) {
  assert.equal(failed, 1, String(named));
  assert.match(failure.message, named);
  assert.match(warned, named);
}

const throwing = (thrown) => () => Promise.reject(thrown);
const elsewhere = () => new Turn({ publish: [{ recipients: [AGENT], project: "other", payload: {} }] });
const NO_TOKEN = { error: "invalid_scope", error_description: "Not granted." };

test("a turn without a grant fails, unless the claim has none either", async () => {
  const forbidden = problem(403, "insufficient-scope", { detail: "agent:other:publish" });
  for (const before of [
    ({ path }) => (path.endsWith("/turn") ? forbidden : null),
    ({ path, body }) => (path === "/oauth/token" && body.includes("other") ? { status: 400, body: NO_TOKEN } : null),
  ]) {
    const ended = await once(elsewhere, before);
    assertNamed(ended, /scope/);
    assert.match(ended.failure.message, /agent:other:publish/);
  }
  const answers = [forbidden, forbidden, ok({})];
  const back = await once(elsewhere, ({ path, body }) => (path.endsWith("/turn") || body?.error ? answers.shift() : null));
  assert.deepEqual([back.claimed, back.acked, back.failed], [1, 1, 0]);
});

test("a release that the server refuses is one failed attempt that names the mistake", async () => {
  const invalid = (pointer) => problem(422, "validation-error", { errors: [{ pointer, detail: "is wrong" }] });
  const before = ({ body }) => {
    if (body?.delay_seconds < 0) return invalid("/delay_seconds");
    return body?.error?.outcome === "timeout" ? invalid("/error/outcome") : null;
  };
  assertNamed(await once(() => new Release({ delay_seconds: -1 }), before), /delay_seconds/);
  assertNamed(await once(throwing(new AttemptFailed("c", "m", { outcome: "timeout" })), before), /error.outcome/);
});

test("whatever is thrown, and an option that is misspelt or of another kind, is a failed attempt", async () => {
  const { proxy, revoke } = Proxy.revocable({}, {});
  revoke();
  for (const [handler, named] of [
    ...[Object.create(null), { toString: 1 }, proxy].map((odd) => [throwing(odd), /cannot be read/]),
    [throwing(Symbol("odd")), /odd/],
    [throwing(new Reject("no")), /returned, not thrown/],
    [() => new Release({ delaySeconds: 60 }), /not delaySeconds/],
    [() => new Release({ delay_seconds: NaN }), /must be a number/],
    [() => new Release(60), /takes . delay_seconds/],
    [() => new Turn({ publications: [] }), /not publications/],
    [() => new Turn({ publish: {} }), /must be a list/],
    [() => new Turn({ publish: [null] }), /its project/],
    [() => new Turn({ memory: [{ key: "k" }] }), /its project/],
    [() => new Turn({ release: { delay_seconds: 1 } }), /must be a Release/],
  ]) {
    assertNamed(await once(handler), named);
  }
  const withSet = await once(() => new Turn({ memory: { seen: new Set([1]) } }));
  assert.match(withSet.failure.message, /memory.seen is of type Set/);
  const { failure } = await once(throwing(new Error(`${"🎈".repeat(600)}a`)));
  assert.doesNotMatch(failure.message, /\p{Surrogate}/u);
});

test("a result that cannot be stored rejects the event with a warning", async () => {
  const before = ({ body }) => (body?.result?.refused ? problem(400, "malformed-json") : null);
  for (const result of [{ a: 1n }, { refused: true }]) {
    const { claimed, rejected, warned } = await once(() => result, before);
    assert.deepEqual([claimed, rejected], [1, 1]);
    assert.match(warned, /^result-rejected event_id=evt_\w+ reason=result_invalid/);
  }
});

test("a page that is handed the refusal of a scope fails its turn, too", async () => {
  const token = async ({ scope }) => (scope ? NO_TOKEN : { access_token: "token-1" });
  const page = { clientId: undefined, clientSecret: undefined, agentId: AGENT, token };
  assertNamed(await once(elsewhere, undefined, page), /invalid_scope/);
});
