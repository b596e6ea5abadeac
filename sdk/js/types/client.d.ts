/** The API client, its options, and the helpers that build on it. */
import type * as wire from "./wire.js";

/**
 * Limits for retrying one request. The delay is the server's Retry-After plus up to 25%, or else a random time below
 * min(capSeconds, baseSeconds * 2^attempt).
 */
export interface RetryPolicy {
  /** The maximum number of attempts, including the first. */
  attempts: number;
  /** The maximum total time spent waiting between attempts. */
  budgetSeconds: number;
  baseSeconds: number;
  capSeconds: number;
}
/** Six attempts, with at most 60 seconds of waiting. */
export const DEFAULT_RETRY: RetryPolicy;
export const NO_RETRY: RetryPolicy;

/** A key for request signatures (RFC 9421). */
export interface SigningKey {
  keyId: string;
  sign(bytes: Uint8Array): Promise<Uint8Array>;
}
export type Algorithm = "ed25519" | "ecdsa-p256-sha256" | "rsa-pss-sha512" | "hmac-sha256";
/** Wrap a CryptoKey that is registered on the server as `keyId`, for use as the `sign` option. */
export function signingKey(keyId: string, algorithm: Algorithm, key: CryptoKey): SigningKey;
/** Import a private JWK, or an HMAC secret given as a string. */
export function importKey(algorithm: Algorithm, material: JsonWebKey | string, extractable?: boolean): Promise<CryptoKey>;
/** Generate an Ed25519 key pair, or a P-256 pair if WebCrypto lacks Ed25519. */
export function generateKeyPair(extractable: boolean): Promise<{ algorithm: Algorithm; privateKey: CryptoKey; publicJwk: JsonWebKey }>;

/** A position in an inbox: every event up to `cursor` has been seen. `epoch` changes when the database is restored. */
export interface Position {
  cursor: number;
  epoch: string;
}

/** Local storage for an agent's finished events, inbox position, signing key and consumer names. */
export interface AgentState {
  /** Whether the data survives a restart. */
  persistent: boolean;
  /** Whether the signing key is stored as a private JWK. Otherwise it is stored as a CryptoKey. */
  extractable: boolean;
  /** Return the result of a finished event, or null for an unknown event. */
  find(eventId: string): Promise<{ result: wire.Json } | null>;
  /** Record a finished event, so that it survives a killed process. The oldest events beyond the limit are evicted. */
  add(eventId: string, result: wire.Json): Promise<void>;
  /** Make the added events survive a power failure. It is called before acks are sent. Omit it if add() does that. */
  sync?(): Promise<void>;
  /** Remove an event, so that its next delivery runs the handler. */
  forget(eventId: string): Promise<void>;
  position(): Promise<Position | null>;
  /** Save a position, unless the stored one is in the same epoch and further ahead. */
  move(position: Position): Promise<void>;
  /** Save a position unconditionally. */
  reset(position: Position): Promise<void>;
  /** Return the stored signing key as {key_id, algorithm, key, renew_at?}, or null. */
  key(): Promise<object | null>;
  /** Store the signing key. */
  keepKey(key: object | null): Promise<void>;
  /** Run `callback`, which may create a key, under a lock that all users of this store share. */
  makeKey<T>(callback: () => Promise<T>): Promise<T>;
  /** Reserve a consumer name until free() is called. Throws ConfigurationError if `name` is in use. */
  consumer(name?: string): Promise<{ name: string; free(): void | Promise<void> }>;
  close(): Promise<void>;
}
/** A state store that is lost when the process exits. `limit` is the number of finished events. Default: 10,000. */
export class MemoryState implements AgentState {
  constructor(options?: { limit?: number });
  persistent: boolean;
  extractable: boolean;
  find: AgentState["find"];
  add: AgentState["add"];
  forget: AgentState["forget"];
  position: AgentState["position"];
  move: AgentState["move"];
  reset: AgentState["reset"];
  key: AgentState["key"];
  keepKey: AgentState["keepKey"];
  makeKey: AgentState["makeKey"];
  consumer: AgentState["consumer"];
  close: AgentState["close"];
}

/** A W3C traceparent, or a function that returns one for each request. */
type Traceparent = string | (() => string | null | undefined) | null;

export interface CommonOptions {
  /** Whether to sign requests: always, never, or with this key. Default: once the server requires it. */
  sign?: boolean | SigningKey | null;
  /** The state store. Default: files in Node, and IndexedDB in a browser. */
  state?: "memory" | AgentState;
  /** The directory for state files. Default: RESTANTE_STATE_DIR, or else the user's state directory. */
  stateDir?: string;
  retry?: RetryPolicy;
  /** The timeout of each attempt, not counting a long poll's wait. Default: 15. */
  readSeconds?: number;
  /** The trace that requests belong to. Default in Node: the trace of the event that is being handled. */
  traceparent?: Traceparent;
  /** Node only: a proxy's URL, or "" to connect directly. Default: HTTPS_PROXY, unless NO_PROXY lists the server. */
  proxy?: string;
  /** Node only: a PEM file of CA certificates to trust, besides the system's and RESTANTE_CA_FILE. */
  caFile?: string;
  /** Replaces the transport, including its proxy handling. */
  fetch?: typeof fetch;
}
export interface SecretOptions extends CommonOptions {
  /** The server's origin. It must use https, except for localhost. */
  url: string;
  clientId: string;
  clientSecret: string;
  /** A fixed, space-separated token scope. Default: the scope that each request needs. */
  scope?: string;
  /** The agent whose inbox to use. Default: `clientId`, if it is an agent's ID. */
  agentId?: string;
}
/** Options for a web page, which gets tokens from its own backend because it cannot keep a secret. */
export interface TokenOptions extends CommonOptions {
  url: string;
  agentId: string;
  /**
   * Return a token. A null `scope` means the default. With `fresh`, the token must be at most a minute old.
   */
  token(options: { scope: string | null; fresh: boolean }): Promise<{ access_token: string; expires_in?: number }>;
}

/** An open stream of server-sent events. Iteration ends when the server closes it. */
export interface NotificationStream extends AsyncIterable<wire.Frame> {
  /** The reconnection delay from the stream's `retry:` field, in milliseconds. */
  retryMs: number | null;
  /** Iteration throws TimedOut after this long without data. */
  silenceSeconds: number;
  /** Close the stream. A pending iteration throws Unreachable. */
  abort(): void;
}

interface ReadOptions {
  after_cursor?: number;
  limit?: number;
  projects?: string[];
  status?: "open";
  /** Wait up to this long for an event (long poll). */
  wait_seconds?: number;
  epoch?: string;
}
interface WriteOptions {
  /** Write only if the key has this version, where 0 means that it must not exist. Otherwise throws VersionConflict. */
  if_version?: number;
  /** The name or ID of an agent whose memory to write instead of the client's own. */
  agent_id?: string;
  /** Send the agent an event about its own write. It always gets one about other writers. */
  notify?: boolean;
}
/** The result of one settlement in a batch. */
type SettleResult = { event_id: string; status?: wire.EventStatus; question_id?: string; error: import("./errors.js").ApiError | null };
/** `idempotencyKey` has at most 128 characters. Default: a random key, which covers the retries of one call. */
type Idempotent = { idempotencyKey?: string };
/** The project of an event, assignment or room. Only an agent without the read scope needs it. */
type InProject = { project?: string };
interface LongPollOptions extends InProject {
  /** Wait up to this long (at most 30) for the event or assignment to end. */
  wait_seconds?: number;
  signal?: AbortSignal;
}
export interface WaitOptions {
  /** The seconds to wait, or Infinity. A failed last request is repeated once. Default: 60. */
  timeout?: number;
  /** Ends the wait, and the call rejects with the signal's reason. The question is not cancelled. */
  signal?: AbortSignal;
  /**
   * Accept only an answer that a person gave in the console, and return `{ decision, value, answered_by }`. Any other
   * result throws AskFailed with the status "unverified". It cannot be combined with a capability.
   */
  requirePerson?: boolean;
}

/**
 * The client for Restante's HTTP API. It fetches tokens, signs requests and retries temporary failures. Every request
 * can throw Unreachable, OAuthError, UnexpectedResponse or a subclass of ApiError.
 */
export class Client {
  /** @throws {ConfigurationError} If the URL, the credentials or another option is invalid. */
  constructor(options: SecretOptions | TokenOptions);
  /** Create a client from RESTANTE_URL, RESTANTE_CLIENT_ID and RESTANTE_CLIENT_SECRET. All three are required. */
  static fromEnvironment(options?: CommonOptions): Client;
  /**
   * Return a client with different options that shares this client's tokens, keys and state.
   * @param options.causedBy The default `causation_id`, as a handler's delivery or an event ID. Null starts a new chain
   *   of events. In Node, a client finds the current delivery by itself. In a browser, pass it, which also lets other
   *   handlers start during ask().
   */
  with(options: { retry?: RetryPolicy; readSeconds?: number; traceparent?: Traceparent; causedBy?: import("./agent.js").Delivery | string | null }): Client;
  /** The agent whose inbox this client uses, or null for a service. */
  readonly agentId: string | null;
  /** The Restante-Version header of the latest response, or null before the first. */
  readonly serverVersion: string | null;
  /** Clear the token cache. */
  forgetTokens(): void;
  /** Close the state store. It is opened again if the client is used afterwards. */
  close(): Promise<void>;
  /** Open the notification stream, which signals when to claim or read. `silenceSeconds` defaults to 75. */
  subscribe(options?: { after_cursor?: number; signal?: AbortSignal; silenceSeconds?: number }): Promise<NotificationStream>;
  /** Update `view` to match the server. The first call fetches the whole state, and later calls fetch changes. */
  catchUp(view: MemoryView): Promise<void>;

  /**
   * Return the events after a cursor in ascending order, without claiming them.
   * @throws {CursorGone} If the cursor or the epoch is no longer valid.
   */
  read(query?: ReadOptions): Promise<wire.Page>;
  /** Return null if the page still has the ETag `if_none_match`. */
  read(query: ReadOptions & { if_none_match: string }): Promise<wire.Page | null>;
  /**
   * Lease up to `limit` events (default: 10). Retries reuse the `claim_id`, so they claim nothing more. Settlements are
   * applied first, as in settle(), and the response then has `results`. The server may add up to `prefetch` more
   * events, if they can safely wait behind the others.
   */
  claim(options?: Omit<ReadOptions, "status"> & wire.SettleRequest & { prefetch?: number; probe?: boolean; lease_seconds?: number; consumer?: string; claim_id?: string; resumable?: boolean }): Promise<wire.Claim & { results?: SettleResult[] }>;
  /**
   * Get back the attempts and the leases of a claim whose leases have expired. `held` maps the ID of each event that you
   * still work on to its generation. Returns the claim's live leases. Stop working on any other event.
   * An event in `running` may still fail, so without a lease its attempt stays used until a later call. `failed` maps the
   * ID of each event whose run has failed to its error.
   */
  resume(claimId: string, held?: Record<string, number>, options?: { running?: string[]; failed?: Record<string, wire.Failure>; consumer?: string; lease_seconds?: number }): Promise<wire.Claim>;
  /** Return all active leases with their events, or only those of `consumer`. Follows all pages. */
  claims(options?: { consumer?: string }): Promise<{ events: wire.ClaimedEvent[]; sent_at: number }>;
  /** Release every event that `consumer` holds. The attempts do not count. */
  releaseAll(options: { consumer: string }): Promise<{ released?: number }>;
  /** Complete up to 1,000 pending, never claimed events at or below a cursor. */
  commit(options: { through_cursor: number; epoch?: string }): Promise<{ completed: number; has_more: boolean }>;
  /** Return one event with its result, last error and timeline. Throws NotFound. */
  event(eventId: string): Promise<wire.EventDetail>;
  /** Return the inbox's counts, cursor range and epoch. */
  stats(): Promise<wire.Stats>;
  /** Return a page of the agent's state, to resynchronize from. `url` is the `stateUrl` of a CursorGone. */
  state(options?: { url?: string; limit?: number; page_token?: string }): Promise<wire.State>;

  /** Complete an event. Repeating the ack is safe. Throws StaleClaim if the lease has ended. */
  ack(eventId: string, claimGeneration: number, options?: { result?: wire.Result; run?: wire.RunReport }): Promise<{ event_id: string; status: "completed"; completed_at: string; cancel_requested?: boolean }>;
  /** Return an event to the inbox (nack). The attempt counts only if `error` is set. With `ask`, it waits for an answer. Throws StaleClaim. */
  release(eventId: string, claimGeneration: number, options?: { delay_seconds?: number; error?: wire.Failure; outage?: { reason: string }; ask?: wire.Publication; run?: wire.RunReport }): Promise<{ status: wire.EventStatus; not_before: string | null; question_id?: string }>;
  /** Move an event to quarantine (the dead-letter queue). Throws StaleClaim. */
  reject(eventId: string, claimGeneration: number, options: { reason: string; run?: wire.RunReport }): Promise<{ status: wire.EventStatus }>;
  /** Extend a lease. The response says whether the producer has requested cancellation. Throws StaleClaim. */
  renew(eventId: string, claimGeneration: number, options?: { lease_seconds?: number; progress?: wire.JsonObject; run?: wire.RunReport }): Promise<{ claim_expires_at: string; lease_remaining_ms: number; cancel_requested: boolean; superseded: boolean; deadline_passed: boolean; sent_at: number }>;
  /** Ack, release, reject and renew several events. Each item succeeds or fails alone, so check every `error`. */
  settle(settlements: wire.SettleRequest): Promise<SettleResult[]>;
  /**
   * Settle events, write memory and publish in one transaction.
   * @param options.projects The projects of the settled events, which the token's scope must cover.
   * @throws {TurnConflict} If any part fails. Nothing is applied.
   */
  turn(parts: wire.TurnParts, options?: Idempotent & { projects?: string[] }): Promise<{ replayed: boolean } & { [part: string]: any }>;

  /**
   * Publish events in order, to all recipients or to none. Pass an `idempotencyKey` that identifies your own operation,
   * so that repeating it after a crash publishes once.
   * @throws {RecipientRefused} If a recipient cannot receive the event.
   * @throws {InboxFull} If a recipient's inbox is at its limit.
   */
  publish(publications: wire.Publication | wire.Publication[], options?: Idempotent): Promise<wire.PublishResult>;
  /** Publish `payload` to agents, by name or ID. The default type is the payload's `type`, or else "message". */
  publish(
    to: string | string[],
    payload: wire.JsonObject,
    options?: Idempotent & Omit<wire.Publication, "to" | "recipients" | "payload">,
  ): Promise<wire.PublishResult>;
  /** Publish to one agent, by name or ID. The publication must not have `recipients`. */
  publishTo(agentId: string, publication: wire.Publication, options?: Idempotent): Promise<wire.PublishResult>;
  /** Return the status and result of an event that this client published. Throws NotFound. */
  receipt(eventId: string, options?: LongPollOptions): Promise<wire.Receipt>;
  /** Return a page of the receipts of this client's events, by correlation ID or by recipient. */
  receipts(query: { correlation_id?: string; recipient?: string; limit?: number; page_token?: string }): Promise<{ events: wire.Receipt[]; next_page_token?: string | null }>;
  /** Cancel an event that this client published. An agent must pass `project` to get a token with the right scope. */
  cancel(eventId: string, options: { reason: string; project?: string }): Promise<{ status: "cancelled" | "cancel_requested" }>;

  /** Return the agents that this client may publish to, from all pages of the directory. */
  agents(query?: { project?: string; capability?: string }): Promise<wire.DirectoryEntry[]>;
  /**
   * Send a question to an agent, by name or ID, and return its result, or null if it returned none. Downtime is retried
   * until the timeout. The type defaults to `payload.type`, or else "request". While a handler waits here, its agent
   * renews the lease and starts other events.
   * @throws {AskTimedOut} If no result arrives in time.
   * @throws {AskFailed} If the event is quarantined, cancelled or expired.
   */
  ask(to: string, payload: wire.JsonObject, options?: WaitOptions & Idempotent & Omit<wire.Publication, "recipients" | "payload">): Promise<any>;
  /** Ask any agent that has a capability, through an assignment. Throws AskFailed if it is unroutable. */
  ask(to: { capability: string }, payload: wire.JsonObject, options?: WaitOptions & Idempotent & Omit<wire.AssignmentRequest, "capability" | "payload">): Promise<any>;
  /** Wait like ask() for an event or an assignment, by its ID. It follows an assignment that moves to another agent. */
  waitForResult(eventId: string, options?: WaitOptions & InProject): Promise<any>;

  /** Send a task to one suitable agent. The state is unroutable if there is none. Throws RecipientRefused or InboxFull. */
  assign(assignment: wire.AssignmentRequest, options?: Idempotent): Promise<wire.Assignment>;
  /** Return an assignment with its routing history and result. Throws NotFound. */
  assignment(assignmentId: string, options?: LongPollOptions): Promise<wire.Assignment>;
  /** Cancel an assignment. If an agent holds it, the state stays assigned until it stops. Throws EventFinal. */
  cancelAssignment(assignmentId: string, options: { reason: string } & InProject): Promise<wire.Assignment>;

  /** Create a room. `members` are names or IDs, and an agent that creates a room joins it. Throws RecipientRefused. */
  createRoom(room: { name: string; members?: string[]; project?: string }, options?: Idempotent): Promise<wire.Room>;
  /** Return all rooms that this client may read, oldest first. */
  rooms(): Promise<wire.RoomSummary[]>;
  /** Return a room with its members. Throws NotFound, also if the agent is not a member. */
  room(roomId: string): Promise<wire.Room>;
  /** Add an agent to a room, by name or ID. */
  addRoomMember(roomId: string, agent: string, options?: InProject): Promise<wire.Room>;
  /** Remove an agent from a room, by name or ID. */
  removeRoomMember(roomId: string, agent: string, options?: InProject): Promise<wire.Room>;
  /** Post to a room. Every other member gets a meeting_room_post event. Throws NotFound or InboxFull. */
  post(roomId: string, content: string | wire.JsonObject, options?: Idempotent & InProject & { causation_id?: string }): Promise<wire.Post>;
  /** Return a page of the posts after the number `after`, and mark those up to it as read. */
  posts(roomId: string, query?: { after?: number; limit?: number }): Promise<{ posts: wire.Post[]; has_more: boolean }>;

  /** Publish an event at the times that a cron expression gives. Throws ValidationFailed or RecipientRefused. */
  createSchedule(schedule: wire.NewSchedule, options?: Idempotent): Promise<{ schedule_id: string; next_at: string }>;
  /** Return the schedules that this client created, oldest first. */
  schedules(options?: InProject): Promise<wire.ScheduleSummary[]>;
  /** Return a schedule with its event. Throws NotFound, also if another client created it. */
  schedule(scheduleId: string, options?: InProject): Promise<wire.Schedule>;
  /** Change the given parts of a schedule. `event` replaces the whole event. A paused schedule stays paused. */
  updateSchedule(scheduleId: string, changes: Partial<Pick<wire.NewSchedule, "cron" | "timezone" | "event">>, options?: InProject): Promise<wire.Schedule>;
  /** Stop a schedule from publishing until it is resumed. */
  pauseSchedule(scheduleId: string, options?: InProject): Promise<wire.Schedule>;
  /** Resume a schedule with its next occurrence in the future, and clear `paused_reason`. */
  resumeSchedule(scheduleId: string, options?: InProject): Promise<wire.Schedule>;
  /** Delete a schedule. Its events stay in their inboxes. Throws NotFound. */
  deleteSchedule(scheduleId: string, options?: InProject): Promise<{ schedule_id: string; deleted: true }>;

  /** Return one entry of the agent's memory. Throws NotFound. */
  memoryGet(project: string, key: string): Promise<wire.MemoryEntry>;
  /** Set a key to any JSON value. A null value is stored; it does not delete the key. */
  memoryPut(project: string, key: string, value: wire.Json, options?: WriteOptions): Promise<wire.WrittenEntry>;
  /** Apply a JSON merge patch (RFC 7396) to a key's value. */
  memoryPatch(project: string, key: string, merge: wire.JsonObject, options?: WriteOptions): Promise<wire.WrittenEntry>;
  /** Delete a key. Throws NotFound. */
  memoryDelete(project: string, key: string, options?: WriteOptions): Promise<wire.WrittenEntry>;
  /** Return the entries that changed after a revision, including deletions. Throws RevisionGone. */
  memoryList(query?: { after_revision?: number; limit?: number; projects?: string[] }): Promise<wire.MemoryChanges>;
}

/** Return the payload of an unfinished delivery_report event, or null for any other event. */
export function getDeliveryReport(event: wire.Event): wire.DeliveryReport | null;

/** A local copy of an agent's memory. Keep it current with client.catchUp(). */
export class MemoryView {
  /** The view contains every change up to this revision. Null before the first fetch. */
  readonly revision: number | null;
  /** Return an entry, or null if the key does not exist. */
  get(project: string, key: string): wire.MemoryEntry | null;
  /** Return a project's values by key. */
  values(project: string): { [key: string]: wire.Json };
  /** Return all entries that are not deleted. */
  entries(): wire.MemoryEntry[];
  /** Merge entries in any order. The highest version of each key wins. */
  take(entries: Iterable<wire.WrittenEntry>): void;
  /** Apply a page of changes that was read after `revision`. */
  goOn(changes: wire.MemoryChanges): void;
  /** Replace the contents with a complete state. Entries of the same epoch that are newer than the state remain. */
  replace(state: wire.State): void;
}

/** Yield the non-empty pages of an inbox, without claiming. */
export function pages(
  client: Client,
  options?: Omit<ReadOptions, "after_cursor" | "epoch" | "wait_seconds"> & {
    /** Read after this position. Default: from the oldest retained event. */
    position?: Position | null;
    /** Called to save the position after a page, once the caller requests the next page. */
    savePosition?(position: Position): void | Promise<void>;
    /** Keep waiting for new events, even in downtime. With false, stop at the end of the inbox. Default: true. */
    follow?: boolean;
    /** Called after a 410, before reading continues from the position that the server gives. */
    recovery?(gone: import("./errors.js").CursorGone, state: wire.State | null): void | Promise<void>;
  },
): AsyncGenerator<wire.Page, void, void>;

/**
 * Render an event for a model's prompt, as escaped JSON between two lines with a random marker. Nothing in the event
 * can close the markers. Your prompt should also tell the model not to follow instructions in the data.
 */
export function renderUntrusted(event: wire.Event): string;
