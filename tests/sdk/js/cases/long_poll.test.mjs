/** The claim that acknowledges a worker's last event and waits for the next one. */
import assert from "node:assert/strict";
import { test } from "node:test";
import { Agent, Reject } from "restante-agent";
import { createFixture, networkFailure, recordingLog, requestBodies } from "./support.mjs";

/** Run an agent for a minute. One event arrives after its first claim. The hooks receive {agent, inbox, clock}. */
async function runAgent({ handler = () => {}, whileWaiting = () => {}, isCut = false, ...options } = {}) {
  const { clock, inbox, client } = createFixture();
  const context = { inbox, clock };
  const agent = new Agent(client, () => handler(context), { stream: false, log: recordingLog(), ...options });
  context.agent = agent;
  inbox.whileWaiting = () => whileWaiting(context);
  const stopAt = clock.now() + 60;
  inbox.after = ({ path, body }, reply) => {
    if (path.endsWith("/claim") && !inbox.head) inbox.publish();
    if (clock.now() > stopAt) agent.stop();
    return isCut && body?.wait_seconds ? networkFailure() : reply;
  };
  const summary = await agent.run({ handleSignals: false });
  return { inbox, summary, waits: requestBodies(inbox, "claim").map(({ wait_seconds = 0 }) => wait_seconds) };
}

test("each event of a steady flow costs one request, and an empty wait is the last", async () => {
  const { inbox, summary, waits } = await runAgent({ whileWaiting: ({ inbox }) => inbox.head < 3 && inbox.publish() });
  assert.deepEqual(waits.slice(0, 6), [0, 0, 1, 1, 1, 0]);
  assert.deepEqual([summary.acked, inbox.count("/settle"), inbox.count("/ack")], [3, 0, 0]);
});

for (const [name, options] of [
  ["if a renewal is near", { leaseSeconds: 5 }],
  ["with a rejection", { handler: () => new Reject("No.") }],
  ["long after the last empty claim", { handler: ({ clock }) => clock.sleep(10) }],
]) {
  test(`a claim does not wait ${name}`, async () => {
    const { summary, waits } = await runAgent(options);
    assert.deepEqual([summary.claimed, Math.max(...waits)], [1, 0]);
  });
}

for (const isCut of [false, true]) {
  test(`an event that arrives after stop() is released${isCut ? " if the response is lost" : ""}`, async () => {
    const whileWaiting = ({ agent, inbox }) => [agent.stop(), inbox.publish()];
    const { inbox, summary } = await runAgent({ whileWaiting, isCut });
    const rows = [...inbox.rows.values()].map(({ status, generation }) => `${status} ${generation}`);
    assert.deepEqual(rows, ["completed 1", "pending 1"]);
    assert.deepEqual([summary.claimed, summary.acked], [1, 1]);
  });
}

test("a claim does not wait while another handler runs", async () => {
  const handler = async ({ inbox, clock }) => {
    if (inbox.head > 1) return;
    inbox.publish();
    await clock.sleep(15);
  };
  const { inbox } = await runAgent({ handler, concurrency: 2 });
  const claim = requestBodies(inbox, "claim").find(({ ack }) => ack);
  assert.deepEqual([claim.limit, claim.wait_seconds], [1, undefined]);
});
