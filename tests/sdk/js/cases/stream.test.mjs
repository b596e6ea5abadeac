/** The notification stream: parsing the stream, reconnecting, and sharing one stream between tabs. */
import assert from "node:assert/strict";
import { test } from "node:test";

import { Agent } from "restante-agent";
import { TimedOut, UnexpectedResponse } from "restante-agent/errors";

import { createFixture, importLib, problem, recordingLog } from "./support.mjs";

const { Worker } = await importLib("agent");
const { SharedStream } = await importLib("stream");

const frame = (kind, data = {}) => `event: ${kind}\ndata: ${JSON.stringify(data)}\n\n`;
const READY = frame("ready", { epoch: "ep_1", head: 0, claimable: 0, heartbeat_seconds: 2 });

/** Return an event stream response, with functions that write to it and close it. */
function openStream(signal, chunks = []) {
  let controller;
  const body = new ReadableStream({ start: (value) => (controller = value) });
  const write = (text) => controller.enqueue(new TextEncoder().encode(text));
  chunks.forEach(write);
  signal.addEventListener("abort", () => controller.error(signal.reason));
  const response = new Response(body, { headers: { "content-type": "text/event-stream" } });
  return { response, write, end: () => controller.close() };
}

test("frames are parsed across chunk boundaries, including comments and unknown frames", async () => {
  const { inbox, client } = createFixture();
  const text = `: hello\r\nretry: 2500\r\n\r\n${READY}${frame("future_kind")}event: inbox_updated\r\ndata: {"cursor_hint":\r\ndata: 7}\r\n\r\n`;
  inbox.before = ({ path, signal }) => {
    if (!path.endsWith("/subscribe")) return null;
    const stream = openStream(signal, [...text]);
    stream.end();
    return stream.response;
  };
  const stream = await client.subscribe();
  const frames = [];
  for await (const received of stream) frames.push(received);
  assert.deepEqual(
    frames.map(({ kind }) => kind),
    ["ready", "unknown", "inbox_updated"],
  );
  assert.equal(frames[2].cursor_hint, 7);
  assert.equal(stream.retryMs, 2500);
  const { headers, path } = inbox.requests.at(-1);
  assert.ok(headers.authorization.startsWith("Bearer ") && !path.includes("token"));
});

test("a silent stream times out, and a response that is not a stream is an error", async () => {
  const { inbox, client } = createFixture();
  inbox.before = ({ path, signal }) => (path.endsWith("/subscribe") ? openStream(signal, [READY]).response : null);
  const seen = [];
  await assert.rejects(async () => {
    for await (const { kind } of await client.subscribe({ silenceSeconds: 5 })) seen.push(kind);
  }, TimedOut);
  assert.deepEqual(seen, ["ready"]);
  inbox.before = ({ path }) => (path.endsWith("/subscribe") ? { status: 200, body: {} } : null);
  await assert.rejects(async () => {
    for await (const { kind } of await client.subscribe()) seen.push(kind);
  }, UnexpectedResponse);
});

test("a silent stream is reopened after 2.5 heartbeats, and a notification triggers a claim", async () => {
  const fixture = createFixture();
  const { inbox, clock } = fixture;
  const opened = [];
  const agent = new Agent(fixture.client, () => agent.stop(), { log: recordingLog() });
  inbox.nextPollMs = 300_000;
  inbox.before = ({ path, signal, at }) => {
    if (!path.endsWith("/subscribe")) return null;
    opened.push(at);
    const stream = openStream(signal, [READY]);
    if (opened.length === 2) {
      clock.sleep(3).then(() => {
        inbox.publish();
        stream.write(frame("inbox_updated", { cursor_hint: 1 }));
      });
    }
    return stream.response;
  };
  const summary = await agent.run({ handleSignals: false });
  assert.equal(summary.acked, 1);
  assert.ok(opened[1] - opened[0] >= 5 && opened[1] - opened[0] <= 6.1, `${opened}`);
  assert.ok(clock.now() - opened[1] < 3.1, "The claim must not wait for a poll.");
});

test("a ready frame does not reset the reconnect backoff, but a heartbeat does", async () => {
  const { inbox, client } = createFixture();
  const agent = new Agent(client, () => null, { log: recordingLog() });
  const openedAt = [];
  inbox.before = ({ path, signal, at }) => {
    if (!path.endsWith("/subscribe")) return null;
    if (openedAt.push(at) === 5) agent.stop();
    const stream = openStream(signal, openedAt.length === 4 ? [READY, frame("heartbeat")] : [READY]);
    stream.end();
    return stream.response;
  };
  await agent.run({ handleSignals: false });
  assert.deepEqual(
    openedAt.slice(1, 5).map((at, index) => at - openedAt[index]),
    [0.5, 1, 2, 0.5],
  );
});

test("a revoked token is dropped, and without the read grant the worker polls", async () => {
  const fixture = createFixture();
  const { inbox } = fixture;
  let streams = 0;
  const agent = new Agent(fixture.client, () => agent.stop(), { log: recordingLog() });
  inbox.before = ({ path, signal }) => {
    if (!path.endsWith("/subscribe")) return null;
    streams += 1;
    if (streams > 2) inbox.publish();
    return streams === 1
      ? openStream(signal, [READY, frame("revoked")]).response
      : problem(403, "insufficient-scope", { required_scope: "agent:demo:read" });
  };
  assert.equal((await agent.run({ handleSignals: false })).acked, 1);
  assert.ok(inbox.tokens >= 2);
});

/** Return in-process replacements for Web Locks and BroadcastChannel. */
function fakeOrigin() {
  const queue = [];
  let held = false;
  const next = () => {
    if (held || !queue.length) return;
    held = true;
    const { callback, done } = queue.shift();
    Promise.resolve(callback())
      .then(done)
      .finally(() => {
        held = false;
        next();
      });
  };
  const locks = {
    request: (_name, { signal }, callback) =>
      new Promise((resolve, reject) => {
        const waiter = { callback, done: resolve };
        queue.push(waiter);
        signal.addEventListener("abort", () => {
          if (queue.includes(waiter)) {
            queue.splice(queue.indexOf(waiter), 1);
            reject(Object.assign(new Error("aborted"), { name: "AbortError" }));
          }
        });
        next();
      }),
  };
  const channels = new Set();
  class Channel {
    constructor() {
      channels.add(this);
    }
    postMessage(data) {
      for (const other of channels) if (other !== this) queueMicrotask(() => other.onmessage?.({ data }));
    }
    close() {
      channels.delete(this);
    }
  }
  return { locks, Channel };
}

test("tabs share one stream, and another tab takes over when the leader closes", async () => {
  const { clock, inbox, client } = createFixture({ maxRetries: 0 });
  const origin = fakeOrigin();
  const open = new Set();
  inbox.before = ({ path, signal }) => {
    if (!path.endsWith("/subscribe")) return null;
    const stream = openStream(signal, [READY]);
    open.add(stream);
    signal.addEventListener("abort", () => open.delete(stream));
    return stream.response;
  };
  const openTab = () => {
    const worker = new Worker(client, () => null, { leaseSeconds: 60 }, recordingLog());
    const stream = new SharedStream(worker, origin);
    const close = () => {
      worker.close();
      stream.abort();
    };
    return { worker, close, finished: stream.run() };
  };
  const flush = async () => {
    for (let turn = 0; turn < 5; turn += 1) await new Promise((resolve) => setTimeout(() => setImmediate(resolve)));
  };
  clock.sleep = (_seconds, signal) => new Promise((resolve) => signal?.addEventListener("abort", resolve));
  const [first, second] = [openTab(), openTab()];
  await flush();
  assert.equal(open.size, 1);
  assert.deepEqual(
    [first, second].map(({ worker }) => worker.schedule.hasStream),
    [true, true],
  );
  for (const { worker } of [first, second]) worker.schedule.claimStarted();
  [...open][0].write(frame("inbox_updated", { cursor_hint: 3 }));
  await flush();
  assert.equal(second.worker.schedule.dueAt(), -Infinity, "The leader forwards the notification.");
  assert.deepEqual(second.worker.head, { cursor: 3, epoch: "ep_1" });
  const third = openTab();
  await flush();
  assert.equal(third.worker.schedule.hasStream, true, "A new tab gets the ready frame.");
  third.close();
  await third.finished;
  first.close();
  await first.finished;
  await flush();
  assert.equal(open.size, 1);
  assert.equal(second.worker.schedule.hasStream, true);
  second.close();
  await second.finished;
  assert.equal(open.size, 0);
});

for (const [name, chunks, expected] of [
  ["buffered streams cause one warning", [], 1],
  ["streams that stall cause one warning", [READY], 1],
  ["streams with a heartbeat cause no warning", [READY, frame("heartbeat")], 0],
]) {
  test(name, async () => {
    const { inbox, client } = createFixture();
    const log = recordingLog();
    const agent = new Agent(client, () => null, { log });
    let opened = 0;
    inbox.before = ({ path, signal }) => {
      if (!path.endsWith("/subscribe")) return null;
      if (++opened === 7) agent.stop();
      return openStream(signal, chunks).response;
    };
    await agent.run({ handleSignals: false });
    assert.equal(log.warnings.filter((text) => text.includes("A proxy may buffer")).length, expected);
  });
}

/** Run an idle worker through two streams of 400 seconds. Returns the number of claims after the first 100 seconds. */
async function countIdleClaims({ scope = "agent:a:read agent:a:claim", secondReady = {} } = {}) {
  const { inbox, client, clock } = createFixture();
  const agent = new Agent(client, () => null, { log: recordingLog() });
  const trustedAt = clock.now() + 100;
  let streams = 0;
  const beat = async (stream) => {
    for (let count = 0; count < 16; count += 1) await clock.sleep(25).then(() => stream.write(frame("heartbeat")));
    if (streams === 2) agent.stop();
    else stream.write(frame("reconnect", { reason: "token_expired", retry_after_ms: 1000 }));
  };
  inbox.nextPollMs = 300_000;
  inbox.before = ({ path, signal }) => {
    if (path === "/oauth/token") return { status: 200, body: { access_token: "token-1", expires_in: 600, scope } };
    if (!path.endsWith("/subscribe")) return null;
    const ready = { epoch: "ep_1", head: 0, claimable: 0, heartbeat_seconds: 30, ...(streams ? secondReady : {}) };
    const stream = openStream(signal, [frame("ready", ready)]);
    streams += 1;
    beat(stream);
    return stream.response;
  };
  await agent.run({ handleSignals: false });
  return inbox.requests.filter(({ path, at }) => path.endsWith("/claim") && at > trustedAt).length;
}

test("an idle worker claims only if the inbox has changed between two streams", async () => {
  assert.equal(await countIdleClaims(), 0);
  for (const secondReady of [{ claimable: 1 }, { head: 1 }, { epoch: "ep_2" }]) {
    assert.equal(await countIdleClaims({ secondReady }), 1);
  }
});

test("a worker polls for a project that it may claim but not read", async () => {
  assert.ok((await countIdleClaims({ scope: "agent:a:read agent:b:claim" })) >= 2);
});

test("a stream is not signed", async () => {
  const { inbox, client } = createFixture({ sign: true });
  inbox.before = ({ path, signal }) => (path.endsWith("/subscribe") ? openStream(signal, [READY]).response : null);
  (await client.subscribe()).abort();
  assert.equal(inbox.requests.at(-1).headers.signature, undefined);
});
