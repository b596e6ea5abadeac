/** Following the server without claiming: reading the inbox by cursor, and keeping a local copy of the agent's memory. */
import { CursorGone, isTransientError, NotFound, RevisionGone } from "./errors.js";
import { backoffCap, retryDelay, uniform } from "./timing.js";

/** @import { AgentState, Client, InboxPage, MemoryChangeList, MemoryEntry } from "./types.js" */

const LONG_POLL_SECONDS = 30;
const MEMORY_PAGE_SIZE = 1_000;
/** How many times catchUp() tries to read changes when their revision keeps expiring. */
const MAX_SYNC_ATTEMPTS = 3;

/**
 * Yield the pages of events after `position`. types/client.d.ts documents the options.
 * @param {Client} client
 * @param {Parameters<typeof import("../types/client.js").pages>[1]} [options]
 */
export async function* pages(client, { position = null, savePosition, follow = true, recovery, ...query } = {}) {
  const { clock, random } = client.core;
  let failures = 0;
  let gone = null;
  for (;;) {
    /** @type {InboxPage} */
    let page;
    try {
      if (gone !== null) {
        const state = await fetchCurrentState(client, gone);
        await recovery?.(gone, state);
        position = positionAfterGap(gone, state);
        gone = null;
        await savePosition?.(position);
      }
      page = await client.events.list({
        ...query,
        afterCursor: position?.cursor,
        epoch: position?.epoch,
        waitSeconds: follow ? LONG_POLL_SECONDS : undefined,
      });
      failures = 0;
    } catch (error) {
      if (error instanceof CursorGone) {
        gone = error;
        continue;
      }
      if (!follow || !isTransientError(error)) throw error;
      failures += 1;
      await clock.sleep(retryDelay(random, error.retryAfterSeconds || null, 0.1, backoffCap(failures)));
      continue;
    }
    if (page.events.length) yield page;
    position = { cursor: page.next_cursor, epoch: page.epoch };
    await savePosition?.(position);
    if (page.events.length || page.has_more) continue;
    if (!follow) return;
    // A long poll returns immediately while any event is claimable, so wait here to avoid a busy loop.
    if (page.claimable) await clock.sleep(((page.next_poll_ms ?? 1000) / 1000) * uniform(random, 1, 1.2));
  }
}

/**
 * Return the state that a CursorGone links to, including memory written while it was read, or null without a link.
 * @param {Client} client
 * @param {CursorGone} gone
 */
export async function fetchCurrentState(client, gone) {
  if (!gone.stateUrl) return null;
  const state = await fetchAllStatePages(client, gone.stateUrl);
  if (state.memory_revision === undefined || state.memory_revision === null) return state;
  const view = new MemoryView();
  view.replace(state);
  try {
    await catchUp(client, view);
  } catch (error) {
    if (error instanceof NotFound) return state; // The server has no memory endpoint.
    throw error;
  }
  return { ...state, memory: view.entries(), memory_revision: view.revision };
}

/**
 * Return the position to continue from after a CursorGone. `state` comes from fetchCurrentState().
 * @param {CursorGone} gone
 * @param {AgentState} state
 */
export const positionAfterGap = (gone, state) =>
  state ? { cursor: state.cursor, epoch: state.epoch } : { cursor: gone.head, epoch: gone.epoch };

/**
 * Return the first page of the state, with the memory entries of all pages.
 * @param {Client} client
 * @param {string} [url]
 */
async function fetchAllStatePages(client, url) {
  const first = await client.inbox.state({ url });
  const view = new MemoryView();
  for (let page = first; ; page = await client.inbox.state({ pageToken: page.next_page_token })) {
    view.take(page.memory ?? []);
    if (!page.next_page_token) return { ...first, memory: view.entries(), next_page_token: null };
  }
}

/**
 * Bring a MemoryView up to date.
 * @param {Client} client
 * @param {MemoryView} view
 */
export async function catchUp(client, view) {
  if (view.revision === null) view.replace(await fetchAllStatePages(client));
  for (let attempt = 1; ; ) {
    try {
      const changes = await client.memory.list({ afterRevision: view.revision, limit: MEMORY_PAGE_SIZE });
      view.goOn(changes);
      if (!changes.has_more) return;
    } catch (error) {
      if (!(error instanceof RevisionGone) || attempt === MAX_SYNC_ATTEMPTS) throw error;
      attempt += 1;
      view.replace(await fetchAllStatePages(client));
    }
  }
}

/** A local copy of an agent's memory, with the highest version seen of each key. See types/client.d.ts. */
export class MemoryView {
  /** @type {Map<string, MemoryEntry>} */
  #entries = new Map();
  #epoch = "";
  #revision = null;

  get revision() {
    return this.#revision;
  }

  get(project, key) {
    const entry = this.#entries.get(entryId({ project, key }));
    return entry && !entry.deleted ? entry : null;
  }

  values(project) {
    const entries = this.entries().filter((entry) => entry.project === project);
    return Object.fromEntries(entries.map(({ key, value }) => [key, value]));
  }

  entries() {
    return [...this.#entries.values()].filter(({ deleted }) => !deleted);
  }

  /** @param {Iterable<MemoryEntry>} entries */
  take(entries) {
    for (const entry of entries) {
      if (entry.value === undefined && !entry.deleted) continue; // The writer was not allowed to read the value.
      const current = this.#entries.get(entryId(entry));
      if (!current || current.version < entry.version) this.#entries.set(entryId(entry), entry);
    }
  }

  /** @param {MemoryChangeList} changes */
  goOn(changes) {
    this.take(changes.entries);
    this.#revision = Math.max(this.#revision ?? 0, changes.memory_revision);
  }

  /** @param {AgentState} state */
  replace(state) {
    const revision = state.memory_revision ?? 0;
    const sameEpoch = ["", state.epoch].includes(this.#epoch) ? [...this.#entries] : [];
    this.#entries = new Map(sameEpoch.filter(([, entry]) => entry.version > revision));
    this.take(state.memory ?? []);
    this.#epoch = state.epoch;
    this.#revision = revision;
  }
}

const entryId = ({ project, key }) => JSON.stringify([project, key]);
