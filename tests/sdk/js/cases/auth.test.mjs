/** Access tokens: caching, refreshing and errors. */
import assert from "node:assert/strict";
import { test } from "node:test";

import { InvalidClient, Unauthenticated } from "restante-agent/errors";

import { AGENT, createFixture, createSuspendFixture, problem } from "./support.mjs";

test("a token is cached until it nears expiry or is rejected", async () => {
  const { clock, inbox, client } = createFixture();
  await Promise.all([client.inbox.stats(), client.inbox.stats()]);
  assert.equal(inbox.tokens, 1);
  const [request] = inbox.requests;
  assert.equal(request.headers.authorization, `Basic ${btoa(`${AGENT}:s3cret-of-tests`)}`);
  assert.equal(request.body, "grant_type=client_credentials");
  clock.seconds += 539;
  await client.inbox.stats();
  assert.equal(inbox.tokens, 1);
  clock.seconds += 2;
  await client.inbox.stats();
  assert.equal(inbox.tokens, 2);
  inbox.before = ({ headers }) => (headers.authorization === "Bearer token-2" ? problem(401, "unauthenticated") : null);
  await client.inbox.stats();
  assert.equal(inbox.tokens, 3);
});

test("a second 401 is thrown instead of retried", async () => {
  const { inbox, client } = createFixture();
  inbox.before = ({ path }) => (path === "/oauth/token" ? null : problem(401, "unauthenticated"));
  await assert.rejects(client.inbox.stats(), Unauthenticated);
  assert.equal(inbox.tokens, 2);
});

test("the token function is asked for a fresh token after a 401", async () => {
  const calls = [];
  const token = async (options) => {
    calls.push(options);
    return { access_token: `token-of-page-${calls.length}`, expires_in: 600 };
  };
  const { inbox, client } = createFixture({ clientId: undefined, clientSecret: undefined, agentId: AGENT, token });
  inbox.before = ({ headers }) => (headers.authorization.endsWith("-1") ? problem(401, "unauthenticated") : null);
  await client.inbox.stats();
  await client.publish({ recipients: [AGENT], project: "demo", payload: {} });
  assert.deepEqual(calls, [
    { scope: null, fresh: false },
    { scope: null, fresh: true },
    { scope: "agent:demo:publish", fresh: false },
  ]);
});

test("an error from the token function is a temporary failure", async () => {
  const token = async () => JSON.parse("<html>");
  const { client } = createFixture({ clientId: undefined, clientSecret: undefined, agentId: AGENT, token });
  await assert.rejects(client.inbox.stats(), { name: "Unreachable" });
});

test("a wrong secret throws InvalidClient without revealing the secret", async () => {
  const { inbox, client } = createFixture();
  inbox.before = () => ({ status: 401, body: { error: "invalid_client", error_description: "unknown client" } });
  await assert.rejects(client.inbox.stats(), (error) => {
    assert.ok(error instanceof InvalidClient);
    return !JSON.stringify(error).includes("s3cret") && error.message === "unknown client [invalid_client]";
  });
});

test("a token that expired during a suspend is not sent", async (t) => {
  const { machine, inbox, client } = createSuspendFixture(t);
  await client.inbox.stats();
  machine.suspend(3600);
  await client.inbox.stats();
  assert.equal(inbox.tokens, 2);
});
