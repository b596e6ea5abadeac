/** W3C Trace Context: what a handler receives, and which traceparent each request carries. */
import assert from "node:assert/strict";
import { test } from "node:test";

import { AttemptFailed, Client, ConfigurationError, NotFound } from "restante-agent";

import { AGENT, createFixture, importLib, runUntilEmpty } from "./support.mjs";

const { platform } = await importLib("platform");

const PUBLISHER = "00-4bf92f3577b34da6a3ce929d0e0e4736-00f067aa0ba902b7-01";
const OTHER = PUBLISHER.replace("4bf9", "aaaa");
const OWN = PUBLISHER.replace("00f0", "1111");
const INVALID = [
  "nonsense",
  PUBLISHER.toUpperCase(),
  PUBLISHER.replace("00-", "ff-"),
  `${PUBLISHER}\n`,
  PUBLISHER.replace(/-0{2}f.*-/, `-${"0".repeat(16)}-`),
  7,
];

const traces = (inbox, suffix) =>
  inbox.requests.filter(({ path }) => path.endsWith(`/${suffix}`)).map(({ headers }) => headers.traceparent);

/** Send a request whose headers the test inspects. The fake server responds with 404. */
async function sendRequest(client, eventId = "evt_other") {
  await assert.rejects(client.events.cancel(eventId, { reason: "not needed", project: "demo" }), NotFound);
}

test("a handler's requests carry the publisher's trace, and a redelivery links to it", async () => {
  const fixture = createFixture();
  fixture.inbox.publish({ traceparent: PUBLISHER });
  const seen = [];
  await runUntilEmpty(fixture, async ({ traceparent, links }) => {
    seen.push([traceparent, links]);
    await sendRequest(fixture.client);
    if (seen.length === 1) throw new AttemptFailed("later", "", { delaySeconds: 0 });
  });
  assert.deepEqual(seen, [
    [PUBLISHER, []],
    [PUBLISHER, [PUBLISHER]],
  ]);
  assert.deepEqual(traces(fixture.inbox, "cancel"), [PUBLISHER, PUBLISHER]);
  for (const { path, headers } of fixture.inbox.requests)
    if (path.includes("/inbox/")) assert.equal(headers.traceparent, undefined, path);
});

test("concurrent handlers each use the trace of their own event", async () => {
  const fixture = createFixture();
  const sent = [PUBLISHER, OTHER, null, "nonsense"];
  for (const traceparent of sent) fixture.inbox.publish({ traceparent });
  const seen = [];
  let releaseHandlers;
  const allStarted = new Promise((resolve) => (releaseHandlers = resolve));
  const handler = async ({ traceparent, links }) => {
    seen.push([traceparent, links]);
    if (seen.length === sent.length) releaseHandlers();
    await allStarted;
    await sendRequest(fixture.client, `evt_${traceparent}`);
  };
  await runUntilEmpty(fixture, handler, { concurrency: sent.length });
  assert.deepEqual(seen, [
    [PUBLISHER, []],
    [OTHER, []],
    [null, []],
    [null, []],
  ]);
  const called = fixture.inbox.requests.filter(({ path }) => path.endsWith("/cancel"));
  for (const { path, headers } of called) assert.equal(headers.traceparent ?? "null", /evt_(.+)\/cancel/.exec(path)[1]);
});

test("the traceparent option overrides the event's trace, as a string or a function", async () => {
  const fixture = createFixture({ traceparent: () => current });
  let current = OWN;
  const publish = (client) => client.publish({ recipients: [AGENT], project: "demo", payload: { type: "t" } });
  await publish(fixture.client);
  current = undefined;
  await publish(fixture.client);
  await publish(fixture.client.withOptions({ traceparent: OTHER }));
  for (current of INVALID) await publish(fixture.client);
  assert.deepEqual(traces(fixture.inbox, "events"), [OWN, undefined, OTHER, ...INVALID.map(() => undefined)]);
  fixture.inbox.publish({ traceparent: PUBLISHER });
  for (const row of fixture.inbox.rows.values()) if (row.event.traceparent !== PUBLISHER) row.status = "completed";
  current = OWN;
  await runUntilEmpty(fixture, () => sendRequest(fixture.client));
  assert.deepEqual(traces(fixture.inbox, "cancel"), [OWN], "The application's span takes precedence.");
});

test("an invalid traceparent option is rejected", () => {
  const { client } = createFixture();
  for (const traceparent of INVALID) {
    assert.throws(() => client.withOptions({ traceparent }), ConfigurationError);
    assert.throws(() => createFixture({ traceparent }), ConfigurationError);
  }
  assert.ok(
    new Client({ baseUrl: "https://inbox.example", agentId: AGENT, token: async () => ({}), traceparent: PUBLISHER }),
  );
});

test("without AsyncLocalStorage a handler passes the trace on with client.withOptions", async () => {
  const fixture = createFixture();
  fixture.inbox.publish({ traceparent: PUBLISHER });
  const { handlerContext } = platform;
  platform.handlerContext = { run: (_, callback) => callback(), getStore: () => undefined };
  try {
    await runUntilEmpty(fixture, async ({ traceparent }) => {
      await sendRequest(fixture.client);
      await sendRequest(fixture.client.withOptions({ traceparent }));
    });
  } finally {
    platform.handlerContext = handlerContext;
  }
  assert.deepEqual(traces(fixture.inbox, "cancel"), [undefined, PUBLISHER]);
});
