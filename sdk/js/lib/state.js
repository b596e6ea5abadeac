/**
 * State stores, which hold an agent's finished events, inbox position and consumer names. This file has
 * the stores for memory and IndexedDB, and node_state.js has the one for files. StateStore in types.d.ts lists their methods.
 */
import { ConfigurationError } from "./errors.js";
import { stringifyJson } from "./json.js";
import { platform } from "./platform.js";

/** @import { Log, Position, StateLocation, StateStore } from "./types.js" */

export const MAX_FINISHED_EVENTS = 10_000;
export const MAX_CONSUMERS = 256;
/** The server accepts consumer names of up to 128 characters. */
const MAX_HOST_LENGTH = 64;
/** Results with more than LARGE_RESULT_LENGTH characters of JSON share a budget of LARGE_RESULTS_BUDGET characters. */
const LARGE_RESULT_LENGTH = 8 * 1024;
export const LARGE_RESULTS_BUDGET = 64 * 1024 * 1024;
// The names of the IndexedDB object stores. Existing databases depend on them.
const FINISHED_STORE = "finished";
const VALUES_STORE = "one";

/**
 * Return whether `next` may replace the position `current`. Within an epoch, a position only moves forward.
 * @param {Position} current
 * @param {Position} next
 */
export const isAhead = (current, next) =>
  current === null || current.epoch !== next.epoch || current.cursor < next.cursor;

/** Return the slots to try for a consumer: the requested name, or else the numbers below MAX_CONSUMERS. */
export const consumerSlots = (name) => (name === undefined ? [...Array(MAX_CONSUMERS).keys()] : [name]);

/** Return a default consumer name with the host's name before it, so that an operator can tell the machine. */
export function addHostName(name) {
  try {
    const host = platform.hostName().replace(/[^\p{L}\p{N}._]+/gu, "-");
    return host ? `${[...host].slice(0, MAX_HOST_LENGTH).join("")}-${name}` : name;
  } catch {
    return name; // A sandbox, such as Deno's, can deny access to the host name.
  }
}

export const noFreeConsumerError = (name) =>
  new ConfigurationError(
    name === undefined
      ? `This agent already runs ${MAX_CONSUMERS} workers on this machine. Stop one before starting another.`
      : `The consumer name ${name} is already in use on this machine. Choose another name.`,
  );

/** A client's state store, which is open only while at least one of the client's workers runs. */
export class SharedState {
  #location;
  /** A store in memory is never closed, so that the next run still has its contents. */
  #memoryState;
  #opened = null;
  #users = 0;

  /**
   * `option` is the Client's `state` option. Tests can also pass a store.
   * @param {"memory" | StateStore} option
   * @param {StateLocation} location
   */
  constructor(option, location) {
    this.#memoryState = option === "memory" ? new MemoryState() : option;
    this.#location = location;
  }

  /**
   * Call `work` with the open store, and return its result.
   * @param {Log} log
   * @param {(state: StateStore) => Promise<unknown>} work
   */
  async use(log, work) {
    if (this.#memoryState) return work(this.#memoryState);
    this.#opened ??= (platform.openState ?? openBrowserState)(this.#location, log);
    this.#users += 1;
    let state;
    try {
      state = await this.#opened;
      if (state instanceof MemoryState) this.#memoryState = state;
      return await work(state);
    } finally {
      this.#users -= 1;
      if (!this.#users) {
        this.#opened = null;
        await state?.close();
      }
    }
  }
}

/** @param {StateLocation} location */
const openBrowserState = async (location) => (globalThis.indexedDB ? IndexedDbState.open(location) : new MemoryState());

/** The most recently finished events with their results, bounded in number and in size. */
export class FinishedEvents {
  #entries = new Map();
  #largeLengths = new Map();
  #largeTotal = 0;
  #limit;

  constructor(limit) {
    this.#limit = limit;
  }

  /** Return {result}, or null for an unknown event. */
  find(eventId) {
    return this.#entries.get(eventId) ?? null;
  }

  /** Add an event unless it is present, and evict the oldest events beyond the limits. */
  add(eventId, result) {
    if (this.#entries.has(eventId)) return;
    this.#entries.set(eventId, { result });
    if (this.#entries.size > this.#limit) this.delete(this.#entries.keys().next().value);
    const { length } = stringifyJson(result ?? null);
    if (length <= LARGE_RESULT_LENGTH) return;
    this.#largeLengths.set(eventId, length);
    this.#largeTotal += length;
    for (const [oldest, oldestLength] of this.#largeLengths) {
      if (this.#largeTotal - oldestLength < LARGE_RESULTS_BUDGET) break;
      this.delete(oldest);
    }
  }

  delete(eventId) {
    this.#largeTotal -= this.#largeLengths.get(eventId) ?? 0;
    this.#largeLengths.delete(eventId);
    this.#entries.delete(eventId);
  }

  [Symbol.iterator]() {
    return this.#entries[Symbol.iterator]();
  }
}

/** A state store that is lost when the process exits. */
export class MemoryState {
  #finished;
  #position = null;

  constructor({ limit = MAX_FINISHED_EVENTS } = {}) {
    this.#finished = new FinishedEvents(limit);
  }

  async find(eventId) {
    return this.#finished.find(eventId);
  }

  async add(eventId, result) {
    this.#finished.add(eventId, result);
  }

  async forget(eventId) {
    this.#finished.delete(eventId);
  }

  async position() {
    return this.#position;
  }

  /** @param {Position} position */
  async move(position) {
    if (isAhead(this.#position, position)) this.#position = position;
  }

  /** @param {Position} position */
  async reset(position) {
    this.#position = position;
  }

  /** Reserve a consumer name until free() is called. */
  async consumer(name) {
    return { name: name ?? addHostName(`js-${platform.crypto.randomUUID()}`), free: () => {} };
  }

  async close() {}
}

/** A state store that the tabs of an origin share. */
class IndexedDbState {
  #db;

  constructor(db) {
    this.#db = db;
  }

  static async open({ origin, agentId }) {
    const request = indexedDB.open(`restante ${origin} ${agentId}`, 1);
    request.onupgradeneeded = () => {
      const finished = request.result.createObjectStore(FINISHED_STORE, { keyPath: "number", autoIncrement: true });
      finished.createIndex("event_id", "event_id", { unique: true });
      request.result.createObjectStore(VALUES_STORE);
    };
    return new IndexedDbState(await requestResult(request));
  }

  find(eventId) {
    return this.#read(FINISHED_STORE, (store) => store.index("event_id").get(eventId));
  }

  add(eventId, result) {
    const update = (store) => {
      onSuccess(store.index("event_id").getKey(eventId), (existing) => {
        if (existing !== undefined) return;
        onSuccess(store.add({ event_id: eventId, result }), (number) => {
          if (number > MAX_FINISHED_EVENTS) store.delete(IDBKeyRange.upperBound(number - MAX_FINISHED_EVENTS));
        });
      });
    };
    return this.#write(FINISHED_STORE, update, "relaxed");
  }

  /** A strict transaction flushes the database's log, which includes the earlier relaxed transactions. */
  sync() {
    return this.#write(VALUES_STORE, (store) => store.put(Date.now(), "synced_at"));
  }

  forget(eventId) {
    return this.#write(FINISHED_STORE, (store) => {
      onSuccess(store.index("event_id").getKey(eventId), (number) => number !== undefined && store.delete(number));
    });
  }

  position() {
    return this.#read(VALUES_STORE, (store) => store.get("position"));
  }

  /** @param {Position} position */
  move(position) {
    return this.#write(VALUES_STORE, (store) => {
      onSuccess(
        store.get("position"),
        (current) => isAhead(current ?? null, position) && store.put(position, "position"),
      );
    });
  }

  /** @param {Position} position */
  reset(position) {
    return this.#write(VALUES_STORE, (store) => store.put(position, "position"));
  }

  /** Reserve the first free slot with a Web Lock. A tab gets the same name after a reload. */
  async consumer(name) {
    if (!globalThis.navigator?.locks) return { name: name ?? `page-${platform.crypto.randomUUID()}`, free: () => {} };
    const installation = await this.#installationId();
    for (const slot of consumerSlots(name)) {
      const free = await tryLock(`${this.#db.name} consumer ${slot}`);
      if (free) return { name: name ?? `page-${installation}-${slot}`, free };
    }
    throw noFreeConsumerError(name);
  }

  async close() {
    this.#db.close();
  }

  async #installationId() {
    await this.#write(VALUES_STORE, (store) => {
      onSuccess(
        store.get("installation"),
        (id) => id ?? store.put(platform.crypto.randomUUID().slice(0, 8), "installation"),
      );
    });
    return this.#read(VALUES_STORE, (store) => store.get("installation"));
  }

  async #read(storeName, query) {
    return (await requestResult(query(this.#db.transaction(storeName).objectStore(storeName)))) ?? null;
  }

  /**
   * Run `update` in a transaction, and resolve when it is on disk, or with "relaxed" in the operating system.
   * @returns {Promise<void>}
   */
  #write(storeName, update, durability = "strict") {
    return new Promise((resolve, reject) => {
      const transaction = this.#db.transaction(storeName, "readwrite", { durability });
      transaction.oncomplete = () => resolve();
      transaction.onabort = transaction.onerror = () => reject(transaction.error);
      update(transaction.objectStore(storeName));
    });
  }
}

function onSuccess(request, callback) {
  request.onsuccess = () => callback(request.result);
}

const requestResult = (request) =>
  new Promise((resolve, reject) => {
    onSuccess(request, resolve);
    request.onerror = () => reject(request.error);
  });

/** Acquire a Web Lock without waiting. Resolves to a function that releases it, or to null if it is held. */
const tryLock = (name) =>
  new Promise((resolve, reject) => {
    const hold = (lock) => (lock === null ? resolve(null) : new Promise((release) => resolve(release)));
    navigator.locks.request(name, { ifAvailable: true }, hold).catch(reject);
  });
