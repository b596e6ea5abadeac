/** What the SDK takes from its process, and when it gives it back. tests/end_to_end/hosts runs it in real hosts. */
import assert from "node:assert/strict";
import { once } from "node:events";
import { mkdtemp, readdir, rm, writeFile } from "node:fs/promises";
import { createServer } from "node:http";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { after, test } from "node:test";

import { Agent, Client } from "restante-agent";

import { AGENT, createFixture, FakeInbox, recordingLog, runUntilEmpty } from "./support.mjs";

const CREDENTIALS = { baseUrl: "https://inbox.example", clientId: AGENT, clientSecret: "secret" };
const tempDir = await mkdtemp(join(tmpdir(), "restante-js-"));
after(() => rm(tempDir, { recursive: true }));

/** Return a fixture with one event, whose client keeps its state in files. */
function createFileFixture(options) {
  const inbox = new FakeInbox({ now: () => performance.now() / 1000 });
  inbox.publish();
  return { client: new Client({ ...CREDENTIALS, fetch: inbox.fetch, ...options }) };
}

test("a missing setting or CA file is reported by the first request, and not by the constructor", async () => {
  for (const [options, message] of [
    [{ clientSecret: "secret" }, /Set RESTANTE_URL, RESTANTE_CLIENT_ID/],
    [{ ...CREDENTIALS, caFile: join(tempDir, "missing.pem") }, /missing.pem.*cannot be read/],
  ]) {
    await assert.rejects(new Client(options).inbox.stats(), { name: "ConfigurationError", message });
  }
});

test("the last worker of a client closes the state files", async () => {
  const countOpenFiles = async () => (await readdir("/dev/fd")).length;
  const before = await countOpenFiles();
  const fixture = createFileFixture({ stateDir: tempDir });
  const runSecondWorker = async () => (await runUntilEmpty(fixture, () => {})).summary;
  assert.equal((await runUntilEmpty(fixture, runSecondWorker)).summary.acked, 1);
  assert.ok((await countOpenFiles()) <= before);
});

test("a worker runs without the default state directory, but needs one that the user has named", async (t) => {
  const file = join(tempDir, "file");
  await writeFile(file, "");
  process.env.XDG_STATE_HOME = file;
  t.after(() => delete process.env.XDG_STATE_HOME);
  const fixture = createFileFixture();
  const { summary, log } = await runUntilEmpty(fixture, () => {});
  assert.equal(summary.acked, 1);
  assert.match(log.warnings.join(), /state directory.*RESTANTE_STATE_DIR/);
  assert.deepEqual((await runUntilEmpty(fixture, () => {})).log.warnings, []);
  await assert.rejects(
    runUntilEmpty(createFileFixture({ stateDir: file }), () => {}),
    /state directory/,
  );
});

test("all workers share one signal listener, and the last one removes it", async () => {
  const before = process.listenerCount("SIGTERM");
  const agents = Array.from({ length: 20 }, () => new Agent(createFixture().client, () => {}, { stream: false }));
  const runs = agents.map((agent) => agent.run({ untilEmpty: true }));
  assert.equal(process.listenerCount("SIGTERM"), before + 1);
  await Promise.all(runs);
  assert.equal(process.listenerCount("SIGTERM"), before);
});

test("stop() in the application's own signal handler does not abort a running handler", async () => {
  const { client, clock, inbox } = createFixture();
  const eventId = inbox.publish();
  const handle = async (delivery) => {
    process.emit("SIGTERM", "SIGTERM");
    await clock.sleep(1);
    return { stopped: delivery.stopped };
  };
  const agent = new Agent(client, handle, { stream: false, log: recordingLog() });
  process.once("SIGTERM", () => agent.stop());
  await agent.run();
  assert.deepEqual(inbox.row(eventId).result, { stopped: false });
});

test("clients share their connections", async (t) => {
  let connections = 0;
  const server = createServer((_, response) => response.end('{"access_token": "token", "head": 0}'));
  server.keepAliveTimeout = 60_000;
  server.on("connection", () => connections++);
  t.after(() => {
    server.close();
    server.closeAllConnections();
  });
  await once(server.listen(0, "127.0.0.1"), "listening");
  for (let n = 0; n < 20; n += 1) {
    await new Client({ ...CREDENTIALS, baseUrl: `http://127.0.0.1:${server.address().port}` }).inbox.stats();
  }
  assert.ok(connections <= 2, `${connections} connections were opened.`);
});
