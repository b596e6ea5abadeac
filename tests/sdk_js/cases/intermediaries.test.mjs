/** Responses of proxies, gateways and captive portals are temporary failures, never the server's verdict. */
import assert from "node:assert/strict";
import { test } from "node:test";

import { Agent, IntermediaryError, pages } from "restante-agent";

import { AGENT, ok, quiet, stage } from "./fake.mjs";

const html = (status) => ({ status, headers: { "content-type": "text/html" }, body: "<html>" });
const RESPONSES = {
  ...Object.fromEntries([200, 302, 400, 401, 403, 404, 407, 409, 410, 413, 422].map((status) => [`HTML ${status}`, html(status)])),
  "a JSON message": { status: 403, body: { message: "Forbidden" } },
  "a JSON error": { status: 401, body: { error: "Forbidden" } },
  "a gateway's problem document": { status: 404, body: { type: "about:blank", status: 404 } },
  "a portal's JSON": ok({ captive: true }),
};
const PATHS = ["/oauth/token", "/claims", "/claim", "/renew", "/ack"];

for (const [name, response] of Object.entries(RESPONSES)) {
  test(`a worker outlasts ${name} on every path`, async () => {
    const { client, inbox, clock } = stage();
    const eventId = inbox.publish();
    const refusals = { "/oauth/token": 2, "/claims": 1, "/claim": 2, "/renew": 2, "/ack": 8 };
    inbox.before = ({ path }) => (refusals[PATHS.find((end) => path.endsWith(end))]-- > 0 ? response : null);
    const log = quiet();
    const handler = async (delivery) => {
      await clock.sleep(40);
      return delivery.stopReason ?? "done";
    };
    const summary = await new Agent(client, handler, { stream: false, log }).run({ untilEmpty: true, handleSignals: false });
    assert.deepEqual([summary.claimed, summary.acked, inbox.row(eventId).result], [1, 1, "done"]);
    assert.ok(PATHS.every((end) => refusals[end] <= 0));
    assert.match(log.said[0], /something between the agent and the server/);
  });

  test(`${name} fails the stream and the signing key request temporarily`, async () => {
    for (const sign of [false, true]) {
      const { client, inbox } = stage({ sign });
      inbox.before = ({ path }) => (path === "/oauth/token" ? null : response);
      await assert.rejects(client.subscribe(), IntermediaryError);
    }
  });
}

test("a reader fetches the state again when a proxy refuses it", async () => {
  const { client, inbox } = stage();
  const states = [...Array(6).fill(html(404)), ok({ cursor: 5, epoch: "ep_1" })];
  inbox.before = ({ path, query }) => {
    if (path.endsWith("/state")) return states.shift();
    if (!path.endsWith("/inbox")) return null;
    return query.get("after_cursor") === "5" ? ok({ events: [{}], next_cursor: 6 }) : inbox.gone();
  };
  assert.equal((await pages(client).next()).value.next_cursor, 6);
});

test("a page's token function that throws is a temporary failure", async () => {
  const token = async () => JSON.parse("<html>");
  const { client } = stage({ clientId: undefined, clientSecret: undefined, agentId: AGENT, token });
  await assert.rejects(client.stats(), { name: "Unreachable" });
});

test("a proxy that answers 413 to everything does not make a large result too large", async () => {
  for (let refusals = 1; refusals <= 6; refusals += 1) {
    const { client, inbox } = stage();
    const eventId = inbox.publish();
    await client.claim();
    const responses = Array(refusals).fill(html(413));
    inbox.before = () => responses.pop() ?? null;
    await client.ack(eventId, 1, { result: "x".repeat(5000) });
    assert.equal(inbox.row(eventId).status, "completed");
  }
});
