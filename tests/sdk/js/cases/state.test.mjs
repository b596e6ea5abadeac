/** The state stores for memory and files: finished events, positions and consumer names. */
import assert from "node:assert/strict";
import { once } from "node:events";
import fs from "node:fs";
import { appendFile, mkdir, mkdtemp, readFile, rm, stat, writeFile } from "node:fs/promises";
import { syncBuiltinESMExports } from "node:module";
import { homedir, hostname, tmpdir } from "node:os";
import { join } from "node:path";
import { after, test } from "node:test";
import { Worker } from "node:worker_threads";

import { ConfigurationError } from "restante-agent";

import { AGENT, createFixture, importLib, networkFailure, runUntilEmpty } from "./support.mjs";

const { platform } = await importLib("platform");
const { MemoryState } = await importLib("state");
const { FileState, stateDirectory } = await importLib("node_state");

const tempDir = await mkdtemp(join(tmpdir(), "restante-js-"));
after(() => rm(tempDir, { recursive: true }));
let directoryCount = 0;
const newLocation = (options = {}) => ({
  origin: "https://a.example",
  agentId: "agt_1",
  stateDir: join(tempDir, String(++directoryCount)),
  ...options,
});

for (const [name, open] of Object.entries({
  memory: async (options) => new MemoryState(options),
  files: FileState.open,
})) {
  test(`${name}: the newest events are stored with their results, and the oldest are evicted`, async () => {
    const state = await open(newLocation({ limit: 3 }));
    for (let n = 0; n < 8; n += 1) await state.add(`evt_${n}`, n % 2 ? { n } : null);
    await state.add("evt_7", { n: "another" });
    assert.equal(await state.find("evt_4"), null);
    assert.deepEqual(await state.find("evt_6"), { result: null });
    assert.deepEqual(await state.find("evt_7"), { result: { n: 7 } });
    await state.close();
  });

  test(`${name}: a position moves backwards only with a new epoch or a reset`, async () => {
    const state = await open(newLocation());
    assert.equal(await state.position(), null);
    await state.move({ cursor: 5, epoch: "a" });
    await state.move({ cursor: 3, epoch: "a" });
    assert.equal((await state.position()).cursor, 5);
    await state.move({ cursor: 1, epoch: "b" });
    assert.deepEqual(await state.position(), { cursor: 1, epoch: "b" });
    await state.reset({ cursor: 0, epoch: "b" });
    assert.equal((await state.position()).cursor, 0);
    await state.close();
  });
}

test("state files survive a restart and are shared between processes", async () => {
  const location = newLocation();
  const [first, other] = [await FileState.open(location), await FileState.open(location)];
  await first.add("evt_1", { n: 1 });
  assert.deepEqual(await other.find("evt_1"), { result: { n: 1 } });
  await Promise.all(Array.from({ length: 20 }, (_, n) => (n % 2 ? first : other).add(`evt_s${n}`, null)));
  await first.close();
  await other.close();
  const reopened = await FileState.open(location);
  for (let n = 0; n < 20; n += 1) assert.ok(await reopened.find(`evt_s${n}`), n);
  await reopened.close();
});

test("a partial line from a killed process loses only its own event", async () => {
  const location = newLocation();
  const state = await FileState.open(location);
  await state.add("evt_1", null);
  const path = join(stateDirectory(location), "record.jsonl");
  await appendFile(path, '{"event_id": "evt_2", "resu');
  await state.add("evt_3", null);
  assert.deepEqual([await state.find("evt_1"), await state.find("evt_2"), await state.find("evt_3")].map(Boolean), [
    true,
    false,
    true,
  ]);
  await state.close();
});

test("the record is private to its owner, and is compacted only if no other consumer runs", async () => {
  const location = newLocation({ limit: 5 });
  const state = await FileState.open(location);
  const directory = stateDirectory(location);
  const path = join(directory, "record.jsonl");
  await writeFile(join(directory, "consumer-9.pid"), String(process.ppid));
  for (let n = 0; n < 13; n += 1) await state.add(`evt_${n}`, null);
  const lines = async () => {
    await state.sync();
    return (await readFile(path, "utf8")).split("\n").filter(Boolean).length;
  };
  assert.equal(await lines(), 13, "Another process may be appending.");
  await rm(join(directory, "consumer-9.pid"));
  await state.add("evt_13", null);
  assert.equal(await lines(), 5);
  assert.deepEqual([await state.find("evt_9"), await state.find("evt_8")], [{ result: null }, null]);
  const other = await FileState.open(location);
  await other.find("evt_13");
  for (let n = 14; n < 22; n += 1) await state.add(`evt_${n}`, null);
  assert.ok((await lines()) < 11, "The record was compacted.");
  assert.ok(await other.find("evt_21"), "A process with the old file open reads the new first.");
  await other.close();
  if (process.platform !== "win32") {
    assert.equal((await stat(path)).mode & 0o777, 0o600);
    assert.equal((await stat(directory)).mode & 0o777, 0o700);
  }
  await state.close();
});

test("a consumer name is exclusive, and is reused after its process dies", async () => {
  const location = newLocation();
  const state = await FileState.open(location);
  const [first, second] = [await state.consumer(), await state.consumer()];
  assert.notEqual(first.name, second.name);
  await first.free();
  const again = await state.consumer();
  assert.equal(again.name, first.name);
  const named = await state.consumer("mine*");
  await assert.rejects(state.consumer("mine*"), ConfigurationError);
  const directory = stateDirectory(location);
  await writeFile(join(directory, "consumer-2.pid"), "999999999");
  const successor = await state.consumer();
  assert.match(successor.name, /-2$/);
  for (const consumer of [second, again, named, successor]) await consumer.free();
  await state.close();
});

test("a default consumer name starts with the host's name, cleaned and cut", async (t) => {
  assert.equal(platform.hostName(), hostname());
  const state = await FileState.open(newLocation());
  for (const [host, pattern] of [
    ["ana.local", /^ana\.local-[\w-]+$/],
    [`a\n b${"c".repeat(200)}`, /^a-bc{61}-[\w-]{1,63}$/],
    ["", /^(js-|[0-9a-f]{12}-0$)/],
  ]) {
    t.mock.method(platform, "hostName", () => host);
    for (const store of [state, new MemoryState()]) {
      const [unnamed, named] = [await store.consumer(), await store.consumer("mine")];
      assert.match(unnamed.name, pattern);
      assert.equal(named.name, "mine");
      for (const consumer of [unnamed, named]) await consumer.free();
    }
  }
  await state.close();
});

test("a worker recovers the leases of its earlier names, and only then forgets those names", async (t) => {
  const location = newLocation({ agentId: AGENT });
  await mkdir(stateDirectory(location), { recursive: true });
  await writeFile(join(stateDirectory(location), "installation"), "abc");
  const state = await FileState.open(location);
  const fixture = createFixture({ state });
  const { client, inbox } = fixture;
  const startOn = (host) => {
    t.mock.method(platform, "hostName", () => host);
    inbox.requests.length = 0;
    return runUntilEmpty(fixture, () => {});
  };
  for (const consumer of ["first-abc-0", "second-abc-0"]) {
    inbox.publish();
    await client.claim({ consumer, leaseSeconds: 3600 });
  }
  inbox.before = networkFailure;
  for (const host of ["first", "second"]) await assert.rejects(startOn(host));
  inbox.before = () => null;
  assert.equal((await startOn("third")).summary.acked, 2);
  await startOn("third");
  assert.equal(inbox.count("/claims"), 1);
  await state.close();
});

test("worker threads get different consumer names", async () => {
  const location = newLocation();
  const state = await FileState.open(location);
  const own = await state.consumer();
  const url = new URL("lib/node_state.js", process.env.PACKAGE_URL).href;
  const program = `
    const { parentPort, workerData } = require("node:worker_threads");
    import(workerData.url).then(async ({ FileState }) => {
      const state = await FileState.open(workerData.location);
      parentPort.postMessage((await state.consumer()).name);
    });`;
  const [name] = await once(new Worker(program, { eval: true, workerData: { url, location } }), "message");
  assert.notEqual(name, own.name);
  await own.free();
  await state.close();
});

test("an unusable state directory throws ConfigurationError with its path", async () => {
  const file = join(tempDir, "file");
  await writeFile(file, "");
  await assert.rejects(
    FileState.open(newLocation({ stateDir: file })),
    (error) => error instanceof ConfigurationError && error.message.includes(file),
  );
});

test("the error for a state directory that root has created names the owner and a remedy", async (t) => {
  const location = newLocation();
  const userId = 4242;
  await mkdir(stateDirectory(location), { recursive: true });
  const { statSync } = fs;
  const denied = Object.assign(new Error("permission denied"), { code: "EACCES", path: stateDirectory(location) });
  t.mock.method(process, "geteuid", () => userId);
  t.mock.method(fs.promises, "mkdir", () => Promise.reject(denied));
  t.mock.method(fs, "statSync", (path) => ({
    ...statSync(path),
    uid: path.startsWith(location.stateDir) ? 0 : userId,
  }));
  syncBuiltinESMExports();
  const error = await FileState.open(location).catch((thrown) => thrown);
  t.mock.restoreAll();
  syncBuiltinESMExports();
  const advice = `${location.stateDir} belongs to root. Run \`sudo chown -R ${userId} '${location.stateDir}'\`.`;
  assert.ok(error.message.includes(advice), error.message);
});

test("a saved result keeps a large integer through compaction and a restart", async () => {
  const [location, result] = [newLocation({ limit: 3 }), { id: 1152921506151679042n }];
  const state = await FileState.open(location);
  for (let n = 0; n < 8; n += 1) await state.add(`evt_${n}`, result);
  await state.close();
  const reopened = await FileState.open(location);
  for (const n of [5, 6, 7]) assert.deepEqual(await reopened.find(`evt_${n}`), { result });
  await reopened.close();
});

test("a state directory may start with the home folder", () => {
  const directory = stateDirectory({ origin: "http://localhost", agentId: AGENT, stateDir: "~/state" });
  assert.equal(join(directory, ".."), join(homedir(), "state"));
});
