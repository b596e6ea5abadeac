/**
 * The state store for Node: a directory that an agent's processes on one machine share.
 *
 * record.jsonl has one line per finished event. Processes only append to it, and compact it when no other consumer
 * runs. Reads and appends are blocking calls, which reach only the page cache and cost far less than the thread pool.
 * Each running consumer has a consumer-<slot>.pid file. A restarted process gets the same slot and so the same consumer
 * name, which lets it find the leases that it held before. That name starts with the host's name, which can change. So
 * consumer-<slot>.names lists the names under which the slot may still hold leases.
 */
import { createHash, randomBytes } from "node:crypto";
import { appendFileSync, closeSync, existsSync, fstatSync, openSync, readSync, statSync } from "node:fs";
import { mkdir, open, readdir, readFile, rename, rmdir, stat, unlink, writeFile } from "node:fs/promises";
import { homedir } from "node:os";
import { dirname, join, resolve } from "node:path";
import { setTimeout as sleep } from "node:timers/promises";

import { parseObject } from "./encoding.js";
import { ConfigurationError } from "./errors.js";
import { stringifyJson } from "./json.js";
import {
  addHostName,
  consumerSlots,
  FinishedEvents,
  isAhead,
  LARGE_RESULTS_BUDGET,
  MAX_FINISHED_EVENTS,
  MemoryState,
  noFreeConsumerError,
} from "./state.js";

/** @import { Log, Position, StateLocation } from "./types.js" */

const RECORD_FILE = "record.jsonl";
const POSITION_FILE = "position.json";
const INSTALLATION_FILE = "installation";
const LOCK_DIRECTORY = "guard";
const READ_CHUNK_BYTES = 16 * 1024 * 1024;
/** A lock that is older than this was left by a killed process. */
const STALE_LOCK_SECONDS = 10;

/** The PID files of this thread. Each holds the process ID and the descriptor with which its owner keeps it open. */
const ownPidFiles = new Set();

/**
 * Open an agent's state files. If the default directory cannot be used, warn and return a store in memory.
 * @param {StateLocation} location
 * @param {Log} log
 */
export async function openFileState(location, log) {
  const stateDir = location.stateDir || process.env.RESTANTE_STATE_DIR;
  try {
    return await FileState.open({ ...location, stateDir });
  } catch (error) {
    if (stateDir) throw error;
    log.warn(`${error.message} Until then, an event that is finished just before a crash can run again.`);
    return new MemoryState();
  }
}

/**
 * Return an agent's directory under `stateDir`, or else under the user's state directory.
 * @param {StateLocation} location
 */
export function stateDirectory({ origin, agentId, stateDir }) {
  const base = stateDir || join(process.env.XDG_STATE_HOME || join(homedir(), ".local", "state"), "restante-agent-js");
  const server = createHash("sha256").update(origin).digest("hex").slice(0, 16);
  return join(base.replace(/^~(?=$|[/\\])/, homedir), `${server}-${agentId}`);
}

/** Return sentences that name the owner and a remedy, if another user's file has caused an error, or else "". */
function describeOwner({ code, path }) {
  if (code !== "EACCES" || !path || !process.geteuid) return "";
  let target = resolve(path);
  while (!existsSync(target)) target = dirname(target);
  const { uid } = statSync(target);
  if (uid === process.geteuid()) return "";
  const owner = uid === 0 ? "root" : `the user ${uid}`;
  // Only a path in a folder of this user is safe to take over. Any other can belong to the system.
  for (let child = target; child !== dirname(child); child = dirname(child)) {
    if (statSync(dirname(child)).uid !== process.geteuid()) continue;
    const quoted = `'${child.replaceAll("'", "'\\''")}'`;
    return ` ${child} belongs to ${owner}. Run \`sudo chown -R ${process.geteuid()} ${quoted}\`.`;
  }
  return ` ${target} belongs to ${owner}.`;
}

export class FileState {
  #directory;
  #limit;
  #record;
  #recordPath;
  #recordInode;
  #finished;
  #bytesRead;
  #linesRead;
  #bytesAfterCompaction = 0;
  /** @type {Promise<unknown>} */
  #queue = Promise.resolve();

  constructor(directory, limit) {
    this.#directory = directory;
    this.#recordPath = this.#path(RECORD_FILE);
    this.#limit = limit;
  }

  /** @param {StateLocation & {limit?: number}} options */
  static async open({ limit = MAX_FINISHED_EVENTS, ...location }) {
    const directory = stateDirectory(location);
    const state = new FileState(directory, limit);
    try {
      await mkdir(directory, { recursive: true, mode: 0o700 });
      await state.#openRecord();
    } catch (error) {
      throw new ConfigurationError(
        `Cannot use the state directory ${directory} (${error.message}).${describeOwner(error)} ` +
          "To use another directory, set RESTANTE_STATE_DIR or the stateDir option.",
        { cause: error },
      );
    }
    return state;
  }

  find(eventId) {
    return this.#withRecord(() => this.#finished.find(eventId));
  }

  add(eventId, result) {
    return this.#withRecord(() => {
      if (this.#finished.find(eventId) === null) this.#append({ event_id: eventId, result });
    });
  }

  async forget(eventId) {
    await this.#withRecord(() => {
      if (this.#finished.find(eventId) !== null) this.#append({ event_id: eventId, forgotten: true });
    });
    await this.sync();
  }

  async sync() {
    // The queue only starts the sync, so that other handlers can record their results while it runs.
    const [synced] = await this.#enqueue(() => [this.#record.datasync()]);
    await synced;
    await this.#withRecord(async () => {
      const maxBytes = this.#bytesAfterCompaction + 2 * LARGE_RESULTS_BUDGET;
      if (this.#linesRead > 2 * this.#limit || this.#bytesRead > maxBytes) {
        await this.#withLock(() => this.#compact());
      }
    });
  }

  async position() {
    const path = this.#path(POSITION_FILE);
    const text = await readFile(path, "utf8").catch(() => "null");
    try {
      return JSON.parse(text);
    } catch {
      throw new ConfigurationError(`${path} is not valid JSON. Fix or delete the file.`);
    }
  }

  /** @param {Position} position */
  move(position) {
    return this.#enqueue(async () => {
      if (isAhead(await this.position(), position))
        await this.#writeAtomically(POSITION_FILE, JSON.stringify(position));
    });
  }

  /** @param {Position} position */
  reset(position) {
    return this.#enqueue(() => this.#writeAtomically(POSITION_FILE, JSON.stringify(position)));
  }

  consumer(name) {
    return this.#withLock(async () => {
      for (const slot of consumerSlots(name)) {
        const path = this.#path(`consumer-${encodeURIComponent(slot).replaceAll("*", "%2A")}.pid`);
        if (ownPidFiles.has(path) || (await isHeldElsewhere(path))) continue;
        const names = name === undefined ? await this.#nameSlot(slot) : { name };
        const descriptor = openSync(path, "w", 0o600);
        appendFileSync(descriptor, `${process.pid} ${descriptor}`);
        ownPidFiles.add(path);
        const free = async () => {
          ownPidFiles.delete(path);
          await unlink(path).catch(() => {});
          closeSync(descriptor);
        };
        return { ...names, free };
      }
      throw noFreeConsumerError(name);
    });
  }

  close() {
    return this.#enqueue(() => this.#record.close());
  }

  #path(name) {
    return join(this.#directory, name);
  }

  /** Return a slot's default name and its earlier names. The name is saved first, so that a crash cannot lose it. */
  async #nameSlot(slot) {
    const file = `consumer-${slot}.names`;
    const name = addHostName(`${await this.#installationId()}-${slot}`);
    const text = await readFile(this.#path(file), "utf8").catch(() => "");
    const saved = text.split("\n").filter(Boolean);
    const save = (names) => this.#writeAtomically(file, `${names.join("\n")}\n`);
    if (!saved.includes(name)) await save([...saved, name]);
    return { name, earlierNames: saved.filter((other) => other !== name), forgetEarlierNames: () => save([name]) };
  }

  /** Return a random ID that is stored in the directory. A host name can change, and containers often share one. */
  async #installationId() {
    const path = this.#path(INSTALLATION_FILE);
    const stored = await readFile(path, "utf8").catch(() => null);
    if (stored !== null) return stored.trim();
    const id = randomBytes(6).toString("hex");
    await writeFile(path, id, { mode: 0o600 });
    return id;
  }

  /**
   * Run `task` after all earlier tasks of this object have finished or failed.
   * @template Result
   * @param {() => Result | Promise<Result>} task
   */
  #enqueue(task) {
    const result = this.#queue.then(task);
    this.#queue = result.catch(() => {});
    return result;
  }

  /** Run `task` while holding a lock between processes. The lock is a directory, because mkdir is atomic. */
  async #withLock(task) {
    const path = this.#path(LOCK_DIRECTORY);
    for (;;) {
      try {
        await mkdir(path);
        break;
      } catch (error) {
        if (error.code !== "EEXIST") throw error;
        const ageMs = Date.now() - ((await stat(path).catch(() => null))?.mtimeMs ?? Date.now());
        if (ageMs > STALE_LOCK_SECONDS * 1000) await rmdir(path).catch(() => {});
        else await sleep(20);
      }
    }
    try {
      return await task();
    } finally {
      await rmdir(path).catch(() => {});
    }
  }

  #withRecord(task) {
    return this.#enqueue(() => this.#readNewLines().then(task));
  }

  async #openRecord() {
    await this.#record?.close();
    this.#record = await open(this.#recordPath, "a+", 0o600);
    this.#recordInode = fstatSync(this.#record.fd, { bigint: true }).ino; // It has 64 bits on Windows.
    this.#finished = new FinishedEvents(this.#limit);
    this.#bytesRead = this.#linesRead = 0;
  }

  /** Write an entry, which survives the end of this process. The next #readNewLines() loads it. */
  #append(entry) {
    // The leading newline separates this entry from a partial line that a killed process may have left.
    appendFileSync(this.#record.fd, `\n${stringifyJson(entry)}\n`);
  }

  /** Load the lines that any process has appended since the last call. */
  async #readNewLines() {
    let file = statSync(this.#recordPath, { bigint: true, throwIfNoEntry: false });
    if (file?.ino !== this.#recordInode) {
      await this.#openRecord(); // The file was replaced.
      file = fstatSync(this.#record.fd, { bigint: true });
    }
    // Read in chunks, because the whole file can exceed the longest possible string.
    let partialLine = Buffer.alloc(0);
    for (let position = this.#bytesRead; position < file.size; ) {
      const chunk = Buffer.allocUnsafe(Math.min(Number(file.size) - position, READ_CHUNK_BYTES));
      const bytesRead = readSync(this.#record.fd, chunk, 0, chunk.length, position);
      if (!bytesRead) return;
      position += bytesRead;
      const buffer = Buffer.concat([partialLine, chunk.subarray(0, bytesRead)]);
      const end = buffer.lastIndexOf("\n") + 1;
      this.#bytesRead += end;
      partialLine = buffer.subarray(end);
      for (const line of buffer.subarray(0, end).toString().split("\n")) this.#loadLine(line);
    }
  }

  #loadLine(line) {
    const entry = line && parseObject(line);
    if (!entry) return; // A partial line is safe to skip: its process was killed before it acked the event.
    this.#linesRead += 1;
    if (entry.forgotten) this.#finished.delete(entry.event_id);
    else this.#finished.add(entry.event_id, entry.result);
  }

  /** Rewrite the record without its evicted entries, unless another process may be appending to it. */
  async #compact() {
    for (const name of await readdir(this.#directory)) {
      if (/^consumer-.*\.pid$/.test(name) && (await isHeldElsewhere(this.#path(name)))) return;
    }
    await this.#readNewLines();
    const lines = [...this.#finished].map(([event_id, { result }]) => stringifyJson({ event_id, result }));
    await this.#writeAtomically(RECORD_FILE, `${lines.join("\n")}\n`);
    await this.#openRecord();
    await this.#readNewLines();
    this.#bytesAfterCompaction = this.#bytesRead;
  }

  /** Write a temporary file and rename it, so that a reader never sees a partial file. */
  async #writeAtomically(name, text) {
    const temporary = this.#path(`${name}.${randomBytes(6).toString("hex")}`);
    const file = await open(temporary, "wx", 0o600);
    try {
      await writeFile(file, text);
      await file.sync();
    } finally {
      await file.close();
    }
    await replaceFile(temporary, this.#path(name));
  }
}

async function replaceFile(source, target) {
  try {
    await rename(source, target);
  } catch (error) {
    if (process.platform !== "win32" || error.code !== "EPERM") throw error;
    // Windows cannot overwrite a file that is open, but it can move it away.
    const old = `${source}.old`;
    await rename(target, old);
    await rename(source, target).catch(async (cause) => {
      await rename(old, target);
      throw cause;
    });
    await unlink(old);
  }
}

/** Return whether another process, or another thread of this one, holds a PID file. */
async function isHeldElsewhere(pidFile) {
  const [pid, descriptor] = (await readFile(pidFile, "utf8").catch(() => "")).split(" ").map(Number);
  if (!pid || ownPidFiles.has(pidFile)) return false;
  try {
    // Worker threads share the ID, and so does an earlier process in a restarted container.
    if (pid === process.pid) return fstatSync(descriptor).ino === (await stat(pidFile)).ino;
    process.kill(pid, 0);
    return true;
  } catch (error) {
    return error.code === "EPERM";
  }
}
