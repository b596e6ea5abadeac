/** The API client, its options, and the helpers that build on it. */
import type { AttemptFailed, Delivery } from "./agent.js";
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

/** A position in an inbox: every event up to `cursor` has been seen. `epoch` changes when the database is restored. */
export interface Position {
  cursor: number;
  epoch: string;
}

/** A W3C traceparent, or a function that returns one for each request. */
type Traceparent = string | (() => string | null | undefined) | null;

/** The options of `new Client()`. */
export interface ClientOptions {
  /** The server's origin. It must use https, except for localhost. Default: RESTANTE_URL. */
  baseUrl?: string;
  /** Default: RESTANTE_CLIENT_ID. */
  clientId?: string;
  /** Default: RESTANTE_CLIENT_SECRET. */
  clientSecret?: string;
  /** Whether an agent signs its write requests (RFC 9421). Default: true if `baseUrl` is the server's public URL. */
  sign?: boolean | null;
  /** With "memory", the journal is not saved. Default: files in Node, and IndexedDB in a browser. */
  state?: "memory";
  /** The directory for state files. Default: RESTANTE_STATE_DIR, or else the user's state directory. */
  stateDir?: string;
  /** How often a request is retried, within 60 seconds of waiting. Pass a policy to change the waits. Default: 5. */
  maxRetries?: number | Partial<RetryPolicy>;
  /** The timeout of each attempt in seconds (not milliseconds), up to 900. A long poll's wait is added. Default: 15. */
  timeout?: number;
  /** The trace that requests belong to. Default in Node: the trace of the event that is being handled. */
  traceparent?: Traceparent;
  /** Node only: a proxy's URL, or "" to connect directly. Default: HTTPS_PROXY, unless NO_PROXY lists the server. */
  proxy?: string;
  /** Node only: a PEM file of CA certificates to trust, besides the system's and RESTANTE_CA_FILE. */
  caFile?: string;
  /** Replaces the transport, including its proxy handling. */
  fetch?: typeof fetch;
  /** A fixed, space-separated token scope. Default: the client's grants, or those that a request names. */
  scope?: string;
  /** The agent whose inbox to use. Default: `clientId`, if it is an agent's ID. */
  agentId?: string;
  /**
   * For a web page, which cannot keep a secret. It needs `agentId`.
   * Return the whole token response. A null `scope` means the default. With `fresh`, do not return a cached token.
   */
  token?(options: { scope: string | null; fresh: boolean }): Promise<{
    access_token: string;
    expires_in?: number;
    scope?: string;
    signing_key_id?: string;
    signing_key?: string;
  }>;
}

/** The payload of a delivery_report event, which only the server can send. */
export interface DeliveryReport {
  type: "delivery_report";
  /** The event that the report is about. */
  event_id: string;
  recipient_id: string;
  /** Set if the report is about an assignment. */
  assignment_id?: string;
  status: "completed" | "quarantined" | "expired" | "cancelled" | "unroutable";
  /** The recipient's result, if the status is completed. */
  result?: any;
  /** Set if a person answered. */
  answered_by?: wire.AnsweredBy;
  reason?: string | null;
  at: string;
}

/** A message on the notification stream. */
export type Frame =
  | { kind: "ready"; epoch: string; head: number; claimable: number; heartbeat_seconds: number }
  | { kind: "inbox_updated"; cursor_hint: number }
  | { kind: "heartbeat" }
  | { kind: "reconnect"; reason: "shutdown" | "token_expired" | "replaced" | "lifetime"; retry_after_ms: number }
  | { kind: "revoked" }
  | { kind: "unknown"; name: string };

/** An open stream of server-sent events. Iteration ends when the server closes it. */
export interface NotificationStream extends AsyncIterable<Frame> {
  /** The reconnection delay from the stream's `retry:` field, in milliseconds. */
  retryMs: number | null;
  /** Iteration throws TimedOut after this long without data. */
  silenceSeconds: number;
  /** Close the stream. A pending iteration throws Unreachable. */
  abort(): void;
}

/** The default `project` is the first one that the client could use. `to` is short for `recipients`. */
type Addressed<Fields> = Omit<Fields, "recipients"> & { recipients?: string | string[]; to?: string | string[] };
/** A message with its recipients and options. The names inside `payload` are sent unchanged. */
export type Publication = Addressed<wire.AddressedPublication>;
/** The options of `publish(to, payload, options)`. The default `causationId` is the event that is being handled. */
export type PublishOptions = Omit<Publication, "to" | "recipients" | "payload">;
/** A response that holds a list iterates over it, and has its length. */
type ListOf<Item> = Iterable<Item> & ArrayLike<Item>;
/** The inherited fields are those of the only event. With several events, reading them throws a TypeError. */
export interface PublishResult extends Readonly<wire.PublishedEvent>, ListOf<wire.PublishedEvent> {
  events: wire.PublishedEvent[];
  idempotency_key: string;
  /** Whether the server had already processed a request with this idempotency key. */
  replayed: boolean;
}
type RecurringEvent = Addressed<wire.RecurringPublication>;
type AssignmentOptions = Partial<Omit<wire.CreateAssignmentRequest, "payload">> & Idempotent;
type LeaseOptions<Item> = Omit<Item, "eventId" | "claimGeneration">;
type RenewOptions = Omit<LeaseOptions<wire.RenewItem>, "progress"> & { progress?: string | wire.JsonObject | null };
/** An event from claim(). */
type LeasedEvent = Pick<wire.ClaimedEvent, "event_id" | "claim_generation" | "project">;
/** The items of a batch. Each can also be a claimed event, or a copy with options, as in `{ ...event, result }`. */
type Items<Item> = Iterable<Item | (LeasedEvent & Omit<LeaseOptions<Item>, "progress" | "steps"> & OwnSteps)> | null;
/** A claimed event has its saved results in `steps`. Only a list in their place is sent. */
type OwnSteps = { steps?: wire.ClaimedEvent["steps"] | wire.RenewItem["steps"] };
interface Settlements {
  ack?: Items<wire.AckItem>;
  release?: Items<wire.ReleaseItem>;
  reject?: Items<wire.RejectItem>;
  renew?: Items<wire.RenewItem>;
}
/** A request whose settlements accept claimed events. */
type Batch<Request> = { [Name in keyof Request]: Name extends keyof Settlements ? Settlements[Name] : Request[Name] };
type Page = wire.InboxPage & ListOf<wire.Event> & { etag: string | null };
type Claim = Omit<wire.ClaimResponse, "results"> & ListOf<wire.ClaimedEvent> & { results?: SettleResult[] };

interface ReadOptions {
  afterCursor?: number;
  limit?: number;
  projects?: string[];
  status?: "open";
  /** Wait up to this long for an event (long poll). */
  waitSeconds?: number;
  epoch?: string;
}
interface WriteOptions {
  /** Default: the project of the event that is being handled, or else the client's default project. */
  project?: string;
  /** Write only if the key has this version, where 0 means that it must not exist. Otherwise throws VersionConflict. */
  ifVersion?: number;
  /** The name or ID of an agent whose memory to write instead of the client's own. */
  agentId?: string;
  /** Send the agent an event about its own write. It always gets one about other writers. */
  notify?: boolean;
}
/** The result of one settlement in a batch. */
type SettleResult = wire.SettleResult & { error: import("./errors.js").ApiError | null };
/** `idempotencyKey` has at most 128 characters. Default: a random key, which covers the retries of one call. */
type Idempotent = { idempotencyKey?: string };
/** Limits the token to the project of the event, assignment or room. */
type InProject = { project?: string };
interface LongPollOptions extends InProject {
  /** Wait up to this long (at most 30) for the event or assignment to end. */
  waitSeconds?: number;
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
  /** @throws {ConfigurationError} If an option is invalid. If credentials are missing, each call throws it instead. */
  constructor(options?: ClientOptions);
  /**
   * Return a client with different options that shares this client's tokens, keys and state.
   * @param options.causedBy The default `causationId`, as a handler's delivery or an event ID. Null starts a new chain
   *   of events. In Node, a client finds the current delivery by itself. In a browser, pass it, which also lets other
   *   handlers start during ask().
   */
  withOptions(
    options: Pick<ClientOptions, "timeout" | "maxRetries" | "traceparent"> & { causedBy?: Delivery | string | null },
  ): Client;
  /** The agent whose inbox this client uses, or null for a service. */
  readonly agentId: string | null;
  /** The Restante-Version header of the latest response, or null before the first. */
  readonly serverVersion: string | null;
  /** Clear the token cache. */
  forgetTokens(): void;
  /** Forget the client's tokens. Closing is optional, because a client owns no file, socket or timer. */
  close(): Promise<void>;

  /**
   * Publish `payload` to agents, by name or ID, and to all or none of them. The default type is the payload's `type`, or
   * else "message". Pass an `idempotencyKey` that identifies your operation, so that a repeat after a crash publishes once.
   * @throws {RecipientRefused} If a recipient cannot receive the event.
   * @throws {InboxFull} If a recipient's inbox is at its limit.
   */
  publish(to: string | string[], payload: wire.JsonObject, options?: PublishOptions): Promise<PublishResult>;
  /** Publish a message that is given as one object. It has the same default type. */
  publish(publication: Publication, options?: Idempotent): Promise<PublishResult>;
  /** Publish several messages in order, in one transaction. It throws the same errors as publish(). */
  publishMany(publications: Publication[], options?: Idempotent): Promise<PublishResult>;
  /**
   * Send a question to an agent, by name or ID, and return its result, or null if it returned none. Downtime is retried
   * until the timeout. The type defaults to `payload.type`, or else "request". While a handler waits here, its agent
   * renews the lease and starts other events.
   * @throws {AskTimedOut} If no result arrives in time.
   * @throws {AskFailed} If the event is quarantined, cancelled or expired.
   */
  ask(to: string, payload: wire.JsonObject, options?: WaitOptions & PublishOptions): Promise<any>;
  /** Ask any agent that has a capability, through an assignment. Throws AskFailed if it is unroutable. */
  ask(to: { capability: string }, payload: wire.JsonObject, options?: WaitOptions & AssignmentOptions): Promise<any>;
  /** Wait like ask() for an event or an assignment, by its ID. It follows an assignment that moves to another agent. */
  waitForResult(eventId: string, options?: WaitOptions & InProject): Promise<any>;
  /**
   * Lease up to `limit` events (default: 10). Retries reuse the `claimId`, so they claim nothing more. Settlements are
   * applied first, as in leases.settle(), and the response then has `results`. The server may add up to `prefetch` more
   * events, if they can safely wait behind the others.
   */
  claim(options?: Batch<Omit<wire.ClaimRequest, "resume">>): Promise<Claim>;
  /** Complete an event. Repeating the ack is safe. Throws StaleClaim if the lease has ended. */
  ack(event: LeasedEvent, options?: LeaseOptions<wire.AckItem>): Promise<wire.AckResponse>;
  ack(eventId: string, claimGeneration: number, options?: LeaseOptions<wire.AckItem>): Promise<wire.AckResponse>;
  /** Return an event to the inbox (nack). The attempt counts only if `error` is set. With `ask`, it waits for an answer. Throws StaleClaim. */
  release(event: LeasedEvent, options?: LeaseOptions<wire.ReleaseItem>): Promise<wire.ReleaseResponse>;
  release(
    eventId: string,
    claimGeneration: number,
    options?: LeaseOptions<wire.ReleaseItem>,
  ): Promise<wire.ReleaseResponse>;
  /** Move an event to quarantine (the dead-letter queue). Throws StaleClaim. */
  reject(event: LeasedEvent, options: LeaseOptions<wire.RejectItem>): Promise<wire.ReleaseResponse>;
  reject(
    eventId: string,
    claimGeneration: number,
    options: LeaseOptions<wire.RejectItem>,
  ): Promise<wire.ReleaseResponse>;
  /**
   * Extend a lease. The response says whether the producer has requested cancellation. Throws StaleClaim.
   * With `step` or `steps`, save results. The lease's end then changes only if you also pass `leaseSeconds`.
   */
  renew(event: LeasedEvent, options?: RenewOptions): Promise<wire.RenewResponse>;
  renew(eventId: string, claimGeneration: number, options?: RenewOptions): Promise<wire.RenewResponse>;
  /** Open the notification stream, which signals when to claim or read. `silenceSeconds` defaults to 75. */
  subscribe(options?: {
    afterCursor?: number;
    signal?: AbortSignal;
    silenceSeconds?: number;
  }): Promise<NotificationStream>;

  /** Reading and cancelling events. */
  readonly events: {
    /**
     * Return the events after a cursor in ascending order, without claiming them.
     * @throws {CursorGone} If the cursor or the epoch is no longer valid.
     */
    list(query?: ReadOptions): Promise<Page>;
    /** Work like list(), but return null if the page still has this ETag. */
    listIfChanged(etag: string | null, query?: ReadOptions): Promise<Page | null>;
    /** Return one event with its result, last error and timeline. Throws NotFound. */
    get(eventId: string): Promise<wire.EventDetail>;
    /** Cancel an event that this client published. */
    cancel(eventId: string, options?: { reason?: string } & InProject): Promise<wire.CancelEventResponse>;
  };

  /** The agent's inbox as a whole. */
  readonly inbox: {
    /** Return the inbox's counts, cursor range and epoch. */
    stats(): Promise<wire.InboxStats>;
    /** Complete up to 1,000 pending, never claimed events at or below a cursor. */
    commit(throughCursor: number, options?: { epoch?: string }): Promise<wire.CommitResponse>;
    /** Return a page of the agent's state, to resynchronize from. `url` is the `stateUrl` of a CursorGone. */
    state(options?: { url?: string; limit?: number; pageToken?: string }): Promise<wire.AgentState>;
  };

  /** Several leases at once. */
  readonly leases: {
    /** Return all active leases with their events, or only those of `consumer`. Follows all pages. */
    list(query?: { consumer?: string }): Promise<{ events: wire.ClaimedEvent[] } & ListOf<wire.ClaimedEvent>>;
    /** Release every event that `consumer` holds. The attempts do not count. */
    releaseAll(options: { consumer: string }): Promise<wire.ReleaseClaimsResponse>;
    /**
     * Get back the attempts and the leases of a claim whose leases have expired. `held` maps the ID of each event that you
     * still work on to its generation. Returns the claim's live leases. Stop working on any other event.
     * An event in `running` may still fail, so without a lease its attempt stays used until a later call. `failed` maps the
     * ID of each event whose run has failed to its error.
     */
    resume(
      claimId: string,
      held?: Record<string, number>,
      options?: {
        running?: string[];
        failed?: Record<string, AttemptFailed>;
        consumer?: string;
        leaseSeconds?: number;
      },
    ): Promise<Claim>;
    /** Ack, release, reject and renew several events. Each item succeeds or fails alone, so check every `error`. */
    settle(settlements: Batch<wire.SettleRequest>): Promise<SettleResult[]>;
    /**
     * Settle events, write memory and publish in one transaction. The default project is that of the claimed events.
     * @param options.projects The projects of the settled events, to use a token with only the scopes that are needed.
     * @throws {TurnConflict} If any part fails. Nothing is applied.
     */
    turn(
      parts: Batch<wire.TurnRequest>,
      options?: Idempotent & { projects?: string[] },
    ): Promise<wire.TurnResponse & { replayed: boolean }>;
  };

  /** The status of the events that this client published. */
  readonly receipts: {
    /** Return the status and result of an event that this client published. Throws NotFound. */
    get(eventId: string, options?: LongPollOptions): Promise<wire.Receipt>;
    /** Return a page of the receipts of this client's events, by correlation ID or by recipient. */
    list(query: {
      correlationId?: string;
      recipient?: string;
      limit?: number;
      pageToken?: string;
    }): Promise<wire.ReceiptList & ListOf<wire.Receipt>>;
  };

  /** The directory of agents. */
  readonly agents: {
    /** Return the agents that this client may publish to, from all pages of the directory. */
    list(query?: { project?: string; capability?: string }): Promise<wire.DirectoryEntry[]>;
  };

  /** Tasks that the server routes to a suitable agent. */
  readonly assignments: {
    /** Send a task to one suitable agent. The state is unroutable if there is none. Throws RecipientRefused or InboxFull. */
    create(payload: wire.JsonObject, options: AssignmentOptions): Promise<wire.Assignment>;
    /** Return an assignment with its routing history and result. Throws NotFound. */
    get(assignmentId: string, options?: LongPollOptions): Promise<wire.Assignment>;
    /** Cancel an assignment. If an agent holds it, the state stays assigned until it stops. Throws EventFinal. */
    cancel(assignmentId: string, options?: { reason?: string } & InProject): Promise<wire.Assignment>;
  };

  /** Rooms, whose posts reach every member. */
  readonly rooms: {
    /** Create a room. `members` are names or IDs, and an agent that creates a room joins it. Throws RecipientRefused. */
    create(name: string, members?: string[], options?: Idempotent & InProject): Promise<wire.Room>;
    /** Return all rooms that this client may read, oldest first. */
    list(): Promise<wire.RoomSummary[]>;
    /** Return a room with its members. Throws NotFound, also if the agent is not a member. */
    get(roomId: string): Promise<wire.Room>;
    /** Add an agent to a room, by name or ID. */
    addMember(roomId: string, agent: string, options?: InProject): Promise<wire.Room>;
    /** Remove an agent from a room, by name or ID. */
    removeMember(roomId: string, agent: string, options?: InProject): Promise<wire.Room>;
    /** Post to a room. Every other member gets a meeting_room_post event. Throws NotFound or InboxFull. */
    post(
      roomId: string,
      content: string | wire.JsonObject,
      options?: Idempotent & InProject & { causationId?: string },
    ): Promise<wire.RoomPost>;
    /** Return a page of the posts after the number `after`, and mark those up to it as read. */
    listPosts(
      roomId: string,
      query?: { after?: number; limit?: number },
    ): Promise<wire.RoomPostList & ListOf<wire.RoomPost>>;
  };

  /** Recurring events. Each `scheduleId` can also be the schedule's name. */
  readonly schedules: {
    /**
     * Create or update the schedule with this name, so that a program can do so at each start. A paused schedule stays
     * paused, and an unchanged one keeps its next time. The arguments are those of `create`.
     */
    put(
      name: string,
      cron: string,
      event: RecurringEvent,
      options?: { timezone?: string; coalesce?: boolean },
    ): Promise<wire.Schedule>;
    /**
     * Publish `event` at the times that a cron expression gives, such as "0 9 * * MON-FRI".
     * @param options.timezone The IANA time zone of `cron`. Default: "UTC".
     * @param options.coalesce Whether an occurrence cancels the earlier ones that are still pending. Default: true.
     * @throws {ScheduleExists} If this client already has a schedule with this name.
     */
    create(
      name: string,
      cron: string,
      event: RecurringEvent,
      options?: Idempotent & { timezone?: string; coalesce?: boolean },
    ): Promise<wire.CreatedSchedule>;
    /** Return the schedules that this client created, oldest first. */
    list(options?: InProject): Promise<wire.ScheduleSummary[]>;
    /** Return a schedule with its event. Throws NotFound, also if another client created it. */
    get(scheduleId: string, options?: InProject): Promise<wire.Schedule>;
    /** Change the given parts of a schedule. `event` replaces the whole event. A paused schedule stays paused. */
    update(
      scheduleId: string,
      changes: { cron?: string; timezone?: string; event?: RecurringEvent } & InProject,
    ): Promise<wire.Schedule>;
    /** Stop a schedule from publishing until it is resumed. */
    pause(scheduleId: string, options?: InProject): Promise<wire.Schedule>;
    /** Resume a schedule with its next occurrence in the future, and clear `paused_reason`. */
    resume(scheduleId: string, options?: InProject): Promise<wire.Schedule>;
    /** Delete a schedule. Its events stay in their inboxes. Throws NotFound. */
    delete(scheduleId: string, options?: InProject): Promise<wire.DeletedSchedule>;
  };

  /** The URLs to which the server posts this agent's events. `project` limits the token to that project. */
  readonly callbacks: {
    /**
     * Register a running HTTPS endpoint, with its `whsec_` secret. It gets events once an admin approves it.
     * If the URL is already registered, an omitted option keeps its value.
     */
    create(
      url: string,
      secret: string,
      options?: Idempotent & {
        /** Default: all projects in which the agent has the callback scope. */
        projects?: string[];
        mode?: "deliver" | "notify";
        maxInFlight?: number;
        /** How long the endpoint may work, from 1 to 600. Default: 60. */
        timeoutSeconds?: number;
        /** Up to five headers for the endpoint's gateway, such as Authorization. */
        headers?: Record<string, string>;
      },
    ): Promise<wire.Callback>;
    /** Return the agent's callbacks. */
    list(options?: { project?: string }): Promise<wire.Callback[]>;
    /** Change a callback's limits or replace its headers, which needs no new approval. Throws NotFound. */
    update(
      callbackId: string,
      options: { project?: string; maxInFlight?: number; timeoutSeconds?: number; headers?: Record<string, string> },
    ): Promise<wire.Callback>;
    /** Remove a callback. Throws NotFound. */
    delete(callbackId: string, options?: { project?: string }): Promise<wire.DeleteCallbackResponse>;
  };

  /** The agent's key-value memory. */
  readonly memory: {
    /** Return one entry of the agent's memory. A missing key throws NotFound, or gives an entry with `default` and version 0. */
    get<Value = any>(
      key: string,
      options: { default: Value; project?: string },
    ): Promise<{ project: string; key: string; value: Value; version: number }>;
    get(key: string, options?: { project?: string }): Promise<wire.MemoryEntry>;
    /** Set a key to any JSON value. A null value is stored; it does not delete the key. */
    put(key: string, value: unknown, options?: WriteOptions): Promise<wire.MemoryWriteResponse>;
    /** Apply a JSON merge patch (RFC 7396) to a key's value. */
    patch(key: string, merge: wire.JsonObject, options?: WriteOptions): Promise<wire.MemoryWriteResponse>;
    /** Delete a key. Throws NotFound. */
    delete(key: string, options?: WriteOptions): Promise<wire.MemoryWriteResponse>;
    /** Return the entries that changed after a revision, including deletions. Throws RevisionGone. */
    list(query?: {
      afterRevision?: number;
      limit?: number;
      projects?: string[];
    }): Promise<wire.MemoryChangeList & ListOf<wire.MemoryEntry>>;
  };
}

/** Update `view` to match the server. The first call fetches the whole state, and later calls fetch changes. */
export function catchUp(client: Client, view: MemoryView): Promise<void>;

/** Return the payload of an unfinished delivery_report event, or null for any other event. */
export function getDeliveryReport(event: wire.Event): DeliveryReport | null;

/** A local copy of an agent's memory. Keep it current with catchUp(). */
export class MemoryView {
  /** The view contains every change up to this revision. Null before the first fetch. */
  readonly revision: number | null;
  /** Return an entry, or null if the key does not exist. */
  get(project: string, key: string): wire.MemoryEntry | null;
  /** Return a project's values by key. */
  values(project: string): wire.JsonObject;
  /** Return all entries that are not deleted. */
  entries(): wire.MemoryEntry[];
  /** Merge entries in any order. The highest version of each key wins. */
  take(entries: Iterable<wire.MemoryWriteResponse>): void;
}

/** Yield the non-empty pages of an inbox, without claiming. */
export function pages(
  client: Client,
  options?: Omit<ReadOptions, "afterCursor" | "epoch" | "waitSeconds"> & {
    /** Read after this position. Default: from the oldest retained event. */
    position?: Position | null;
    /** Called to save the position after a page, once the caller requests the next page. */
    savePosition?(position: Position): void | Promise<void>;
    /** Keep waiting for new events, even in downtime. With false, stop at the end of the inbox. Default: true. */
    follow?: boolean;
    /** Called after a 410, before reading continues from the position that the server gives. */
    recovery?(gone: import("./errors.js").CursorGone, state: wire.AgentState | null): void | Promise<void>;
  },
): AsyncGenerator<Page, void, void>;

/**
 * Render an event for a model's prompt, as escaped JSON between two marker lines. Nothing in the event can close the
 * markers. The same content and sender always give the same text, also in later releases.
 * Your prompt should also tell the model not to follow instructions in the data.
 */
export function renderUntrusted(event: wire.Event): string;
