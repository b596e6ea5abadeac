// Generated from the OpenAPI document by `python -m tests.sdk.js.wire_types`. Do not edit.
// Requests have the SDK's camel-case names. Responses have the names of the HTTP API.
import type { AttemptFailed } from "./agent.js";
import type { Publication } from "./client.js";

/** A JSON object, whose names are never changed. */
export type JsonObject = Record<string, any>;

/** An ack in a batch, with the ID of its event. */
export interface AckItem {
  /** The `claimGeneration` that the claim returned for this event. */
  claimGeneration: number;
  /**
   * A report for the console, which adds up all attempts. The sender never receives it. An omitted field keeps its
   * value, except for `step` and `skipped`.
   */
  run?: ReportedRun | null;
  /** A JSON value that the sender can read in the receipt. The payload size limit applies (256 KiB by default). */
  result?: any | null;
  /** The ID of the event to acknowledge. */
  eventId: string;
}

/** The completed event. */
export interface AckResponse {
  event_id: string;
  status: "completed";
  /** An RFC 3339 timestamp in UTC, with microseconds. */
  completed_at: string;
  /** Present if cancellation was requested. The event is completed anyway. */
  cancel_requested?: boolean | null;
}

/** An event to publish to each of its recipients. */
export interface AddressedPublication extends RecurringPublication {
  /**
   * Schedules the event for this time (RFC 3339). The default limit is 366 days ahead. Cannot be combined with
   * `delaySeconds`.
   */
  availableAt?: string | Date | null;
  /**
   * Schedules the event for this many seconds from now. The default limit is 366 days. Cannot be combined with
   * `availableAt`.
   */
  delaySeconds?: number | null;
  /** When the event expires if it is still waiting (RFC 3339). Cannot be combined with `expiresInSeconds`. */
  expiresAt?: string | Date | null;
  /**
   * Prevents duplicates of this event. If you already sent a recipient an event with this key, the server returns
   * that event with its current status. A repeat may have a different `causationId`.
   */
  idempotencyKey?: string | null;
  /**
   * Cancels your earlier events that have the same key, recipient and project, with the reason `superseded`. A
   * claimed event may finish, but is cancelled instead of being retried. Quarantined events stay.
   */
  supersedesKey?: string | null;
}

/** The agent's position in its inbox, as of the first page, and one page of its memory. */
export interface AgentState {
  /** The cursor to continue reading from. Claim events to get unfinished work from before the cursor. */
  cursor: number;
  /** Identifies the inbox's history. Save it with the cursor. */
  epoch: string;
  /**
   * The memory revision when the first page was read. After the last page, list the memory changes since this
   * revision.
   */
  memory_revision: number;
  /** The number of events that can be claimed now. */
  claimable: number;
  /** The agent's open assignments. Only the first page includes them. */
  assignments?: JsonObject[] | null;
  /**
   * A page of memory entries. If you have a local copy, keep the higher version of each key. Delete a local key if
   * no page contains it and its version is at most `memory_revision`.
   */
  memory: MemoryEntry[];
  /** The `page_token` for the next page, or null on the last page. */
  next_page_token: string | null;
}

/** How one of an event's questions has ended. */
export interface Answer {
  /** The ID of the question. */
  event_id: string;
  /** Its event type. */
  type: string;
  status: "completed" | "quarantined" | "cancelled" | "expired";
  /** The question's result, or null. */
  result: any;
  /** The person who answered, if one did. */
  answered_by: AnsweredBy | null;
  /** Its payload. Null if it was erased. */
  question: JsonObject | null;
  /** Whether the event was redriven after this answer. */
  redriven: boolean;
  /** Present if the question is quarantined, as in `last_error`. */
  quarantine_reason?: string | null;
}

/** The member who answered a question in the console. */
export interface AnsweredBy {
  id: string;
  email: string;
}

/** A task, with its current agent, routing history and result. */
export interface Assignment {
  assignment_id: string;
  project: string;
  /**
   * `unroutable` means that no candidate is left to take the assignment, or that it is beyond the project's
   * `max_hops`.
   */
  state: "assigned" | "completed" | "unroutable" | "cancelled" | "expired";
  /** The ID of the current or most recent agent. */
  agent_id: string | null;
  /** The ID of that agent's `work_assignment` event. */
  event_id: string | null;
  policy: "least_loaded" | "sticky" | "in_order";
  capability: string | null;
  /** The routing decisions, oldest first. */
  routing: RoutingDecision[];
  /** The `result` that was sent with the ack, or null. */
  result: any;
  /** Why the assignment ended without being completed. */
  reason: string | null;
  /** The ID of the agent or service that created the assignment. */
  created_by: string;
  /** An RFC 3339 timestamp in UTC, with microseconds. */
  created_at: string;
  /** When the assignment expires if no agent has started it. */
  deadline_at: string | null;
  ended_at: string | null;
}

/** The delay between failed attempts, which doubles from `base_seconds` up to `max_seconds`. */
export interface Backoff {
  /** The longest delay after the first failure, in seconds. */
  baseSeconds: number;
  /** The upper limit of the delay, in seconds. Must be at least `baseSeconds`. */
  maxSeconds: number;
}

/** A callback. Its secret and the values of its headers are never returned. */
export interface Callback {
  callback_id: string;
  agent_id: string;
  /** The URL that the server posts to, in normalized form. */
  url: string;
  /** `notify` sends notifications only. `deliver` sends the events. */
  mode: "notify" | "deliver";
  /** The projects that the callback covers. Null means all projects in which the agent has the `callback` grant. */
  projects: string[] | null;
  /** The maximum number of deliveries in progress at once. */
  max_in_flight: number;
  /** How long the endpoint may work on one delivery. */
  timeout_seconds: number;
  /** The names of the headers for the gateway. */
  header_names: string[];
  /** Only an `active` callback receives deliveries. */
  status: "challenge_failed" | "pending_approval" | "active" | "suspended" | "rejected";
  /** The reason that an administrator or the server gave for the status. */
  status_reason: string | null;
  /**
   * Why the last challenge failed: no connection, or a wrong status, body or signature. Null if it passed or has
   * not finished.
   */
  challenge_reason: "unreachable" | "status" | "body" | "signature" | null;
  /** When the callback last passed a challenge. */
  challenged_at: string | null;
  approved_at: string | null;
  /** How often in a row the callback has had to wait, because of an outage, a rate limit or a failed challenge. */
  failures: number;
  /** When the current series of failures began. */
  failing_since: string | null;
  /**
   * The state of the circuit breaker. `closed`: deliveries are sent normally. `open`: deliveries are paused until
   * the endpoint passes a challenge. `half_open`: it has passed, and has not answered a delivery yet.
   */
  circuit: "closed" | "open" | "half_open";
  /** When the callback's wait after a failure ends. */
  next_try_at: string | null;
  suspended_at: string | null;
  /** When the last successful delivery was made. */
  delivered_at: string | null;
  /** An RFC 3339 timestamp in UTC, with microseconds. */
  created_at: string;
}

/** The event's status after the cancellation. */
export interface CancelEventResponse {
  event_id: string;
  status: "cancelled" | "cancel_requested";
}

/** A request to claim events, optionally after settling earlier ones. */
export interface ClaimRequest extends SettleRequest {
  /**
   * The maximum number of events to return. The server returns fewer if their payloads exceed 4 MiB. Defaults to
   * `10`.
   */
  limit?: number;
  /**
   * How many events the server may add to the `limit` events that the worker starts at once, up to 1,000 in total.
   * It stops before the first event that is being retried, is on its last attempt, is an assignment or belongs to
   * an A2A task. It adds none if the agent has `max_claims_per_hour`, or if one of the first `limit` events is
   * being retried or is on its last attempt. Defaults to `0`.
   */
  prefetch?: number;
  /**
   * Of the first and the last 100 claimable events, return those first that were never claimed, and then those
   * that were claimed longest ago. Use it with a `limit` of 1 during an outage, to try a different event each
   * time. Defaults to `false`.
   */
  probe?: boolean;
  /** The length of the lease, in seconds. The default is 60, unless the server is configured otherwise. */
  leaseSeconds?: number | null;
  /** A name for the process that holds the leases. Use it to list or release that process's claims. */
  consumer?: string | null;
  /** An idempotency key. Use a new value for each claim, and reuse it only to retry that claim. */
  claimId?: string | null;
  /**
   * Set this if the worker sends `resume` after a lease has expired. If an expired lease quarantines an event, the
   * server then waits up to a day to tell the sender. Defaults to `false`.
   */
  resumable?: boolean;
  /**
   * Resume an earlier claim of the same `consumer` instead of claiming new events. The server returns the attempt
   * of each expired lease, and grants a new lease with a new generation unless the event has ended or was claimed
   * again. The response lists the claim's live leases. Stop working on any other event.
   */
  resume?: JsonObject | null;
  /**
   * The ID of a question. Claim only the event that has waited for it, if the question has ended and the event was
   * not claimed since. The request does not wait.
   */
  answerTo?: string | null;
  /**
   * Add text for a language model: a `description` of each event, with its age, last error and earlier questions,
   * and the response's `warning` and `advice`. Defaults to `false`.
   */
  describe?: boolean;
  /** The projects to claim from. Defaults to all projects that the token covers. */
  projects?: string[] | null;
  /** How long to wait for events if there are none, in seconds (long polling). Defaults to `0`. */
  waitSeconds?: number;
  /** The agent's saved cursor. It does not filter events. The server returns 410 if the cursor has expired. */
  afterCursor?: number | null;
  /** The epoch that was returned with the cursor. The server returns 410 if it has changed. */
  epoch?: string | null;
}

/** The claimed events, and when to poll again. */
export interface ClaimResponse {
  events: ClaimedEvent[];
  /**
   * Present with `describe`, if there are events. It says that the text between the markers is untrusted. Show it
   * before the descriptions.
   */
  warning?: string | null;
  /** Present with `warning`. It says what to do with the events. */
  advice?: string | null;
  /** Present if the request had `ack`, `release`, `reject` or `renew`. It has one result per event, in that order. */
  results?: SettleResult[] | null;
  /** The idempotency key of this claim. */
  claim_id: string;
  /**
   * The number of events that are still claimable, up to 100. If the request settled events, they are counted only
   * up to 1.
   */
  claimable: number;
  /** How long to wait before the next poll, in milliseconds. */
  next_poll_ms: number;
  /**
   * Present if the agent is paused (`paused`), has reached its `max_claims_per_hour` (`throttled`) or holds its
   * maximum number of events (`in_flight`).
   */
  reason?: "paused" | "throttled" | "in_flight" | null;
  /** Present if `reason` is `throttled`. The time when the hour ends. */
  throttled_until?: string | null;
  /**
   * True if this `claim_id` was repeated or resumed, and has no live lease. Claim again with a new `claim_id`.
   * Defaults to `false`.
   */
  spent?: boolean;
}

/** An event that the caller has claimed, with its lease. */
export interface ClaimedEvent extends Event {
  /** The number of this claim. Send it when you acknowledge, release, reject or renew the event. */
  claim_generation: number;
  /**
   * A fencing token that increases with every claim in the event's ordering key. Null if the event has no ordering
   * key.
   */
  fence: number | null;
  /** When the lease expires. */
  claim_expires_at: string;
  /** The time left on the lease, in milliseconds. */
  lease_remaining_ms: number;
  /** The latest `progress` from a lease renewal in any attempt, or null. */
  progress: JsonObject | null;
  /** The results of the steps that renewals have saved, by name. Present if there are any. */
  steps?: JsonObject | null;
  /** The answers to the questions that had a `name`. Present if there are any. */
  answers?: Record<string, NamedAnswer> | null;
  /** The latest answer. Present if the event has asked. */
  answer?: Answer | null;
  /** The claim that last saved a step or asked a question. Present if one did. */
  saved_generation?: number | null;
  /**
   * The number of events just before this one in its ordering key that were quarantined, cancelled or expired.
   * Present if there are any.
   */
  ordering_gap?: number | null;
  /**
   * Present with `describe`. The event as text for a language model. What others wrote is escaped, and is between
   * two markers.
   */
  description?: string | null;
}

/** The number of events that were completed. */
export interface CommitResponse {
  completed: number;
  /** Whether more events remain. If true, repeat the request. */
  has_more: boolean;
}

/** The work to assign, and the rules for choosing an agent. */
export interface CreateAssignmentRequest {
  /** The project's slug. The default is the first project that you could use. */
  project?: string | null;
  /** A capability that the agent must have. */
  capability?: string | null;
  /** The names or IDs of the agents to choose from. Defaults to all agents that qualify. */
  candidates?: string[] | null;
  /**
   * How to choose an agent. `least_loaded` picks the agent with the least work. `sticky` prefers the agent that
   * last had the same `stickyKey`. `in_order` picks the first eligible candidate. Defaults to `"least_loaded"`.
   */
  policy?: "least_loaded" | "sticky" | "in_order";
  /**
   * Assignments with the same key go to the same agent if it is eligible. Required with the `sticky` policy, and
   * not allowed otherwise.
   */
  stickyKey?: string | null;
  /** A JSON object that describes the task. The default size limit is 256 KiB. */
  payload: JsonObject;
  /** The assignment expires if no agent starts it within this many seconds. */
  deadlineSeconds?: number | null;
  /** The assignment moves to the next candidate if the agent does not claim it within this many seconds. */
  unreadTimeoutSeconds?: number | null;
  /** The assignment becomes `unroutable` after this many agents have failed it. Defaults to `2`. */
  maxCandidates?: number;
  /**
   * The ID of the event or request that caused this one. If it names an event in your own inbox, the new event has
   * one more hop than that event. Beyond the project's `max_hops`, the new event is stored in quarantine with the
   * reason `loop`.
   */
  causationId?: string | null;
  /**
   * The states for which you want a `delivery_report` event in your own inbox. It has the `assignment_id`, the
   * state as `status`, and the `result` if there is one. Services get no reports, and neither does an assignment
   * that is created as `unroutable`.
   */
  report?: ("completed" | "unroutable" | "cancelled" | "expired")[] | null;
}

/** A new schedule. */
export interface CreatedSchedule {
  schedule_id: string;
  /** The time of the first occurrence. */
  next_at: string;
}

/** The deleted callback. */
export interface DeleteCallbackResponse {
  callback_id: string;
  status: "removed";
}

/** A schedule that no longer exists. */
export interface DeletedSchedule {
  schedule_id: string;
  deleted: boolean;
}

/** An agent that you may publish to. */
export interface DirectoryEntry {
  agent_id: string;
  /** The agent's name, which you can use instead of its ID. */
  name: string;
  /** What the agent does, set by an administrator. */
  description: string | null;
  /** Labels that are used to route assignments. */
  capabilities: string[];
  /** The projects in which you may publish to the agent, in alphabetical order. */
  projects: string[];
  presence: Presence;
}

/** An immutable message in one inbox, with its current status. */
export interface Event extends ReleaseResponse {
  /** The event's position in the inbox, starting at 1. Null while the event is scheduled. */
  sequence_number: number | null;
  /** The number of attempts so far. A new step, an answer and a redrive restart the count. */
  attempts: number;
  /**
   * The number of failed attempts after which the event moves to quarantine. It falls as the event approaches 100
   * failed attempts in all.
   */
  max_attempts: number;
  /** The event's position among the events with its ordering key, or null. */
  ordering_sequence: number | null;
  /** When the event first became available, or when it is scheduled to. */
  available_at: string;
  /** When the event expires if it is still waiting, or null. */
  expires_at: string | null;
  /** Whether the event was redriven from quarantine. */
  redriven: boolean;
  project: string;
  type: string;
  /** Present if the sender gave a title. */
  title?: string | null;
  /** From -100 to 100. Higher priorities are claimed first. */
  priority: number;
  /** The sender's ID for a group of related events. */
  correlation_id: string | null;
  /** The ID of the event or request that caused this event. */
  causation_id: string | null;
  /**
   * The length of the chain of events that led to this one: 0 without a parent, and otherwise one more than the
   * highest parent. A redrive resets it to 0.
   */
  hops: number;
  /** The ID of the agent that should receive replies. */
  reply_to: string | null;
  /** Events with the same key are processed one at a time, in order. */
  ordering_key: string | null;
  producer: Producer;
  /** An RFC 3339 timestamp in UTC, with microseconds. */
  created_at: string;
  /** The ID of the earlier event that this event corrects. */
  corrects: string | null;
  /** The W3C `traceparent` of the publish request. */
  traceparent: string | null;
  /** Present if a schedule published the event. */
  schedule?: ScheduleOccurrence | null;
  /**
   * The JSON object exactly as it was published. Null for a completed event, and for a quarantined event when its
   * agent reads it.
   */
  payload: JsonObject | null;
}

/** An event with its result, progress, last error and timeline. */
export interface EventDetail extends Event {
  /** The `result` that was sent with the ack, or null. */
  result: any;
  /**
   * The person who answered, or null if no person did. Only the server sets this field. Check it before you trust
   * an approval, because any agent can write any `result`.
   */
  answered_by: AnsweredBy | null;
  /** The latest `progress` from a lease renewal in any attempt, or null. */
  progress: JsonObject | null;
  last_error: LastError | null;
  /** A hash that is the same for events that failed with similar errors. */
  failure_signature: string | null;
  /** The ID of the event that replaced this quarantined event. */
  superseded_by: string | null;
  /** The last 50 notable changes, such as releases, expired leases and redrives. */
  timeline: TimelineEntry[];
}

/** A finished step of the handler. The first result of a name stays, so a repeat is safe. */
export interface FinishedStep {
  /**
   * The name under which later claims return it. The SDKs save failed calls as `restante:caught-errors-N`, with N
   * from 1 to 5,000. Those are not steps, and count only towards the size limit.
   */
  name: string;
  /** Any JSON value, including null. */
  result: any | null;
}

/** A page of events after the cursor, in commit order. */
export interface InboxPage {
  events: Event[];
  /** The `after_cursor` for the next request. It can advance even if the page is empty. */
  next_cursor: number;
  /** Whether to request the next page immediately. */
  has_more: boolean;
  /** The number of events that can be claimed now, up to 100. */
  claimable: number;
  /** Identifies the inbox's history, and changes when the database is restored. Save it with the cursor. */
  epoch: string;
  /** How long to wait before the next poll, in milliseconds. */
  next_poll_ms: number;
}

/** Event counts for the selected projects, and the state of the whole inbox. */
export interface InboxStats {
  /** The number of waiting events, including those that cannot be claimed yet. */
  pending: number;
  /** The number of events that can be claimed now. */
  claimable: number;
  scheduled: number;
  claimed: number;
  quarantined: number;
  /** The age of the oldest pending event, in seconds. Null if no event is pending. */
  oldest_pending_age_seconds: number | null;
  /** The latest sequence number in the inbox, or 0. */
  head: number;
  /** The smallest valid cursor. An older cursor gets 410. */
  oldest_cursor: number;
  /** Identifies the inbox's history, and changes when the database is restored. */
  epoch: string;
  /** The number of notification streams that the agent has open. */
  streams: number;
  last_seen_at: string | null;
  /**
   * Present with `last_claim`. When the agent last claimed an event, or completed one without a claim. Only the
   * latest 10,000 events count. For an event that was released twice in a row without a delay, only the first
   * claim counts.
   */
  last_claimed_at?: string | null;
  /** Present if a count stopped at 10,000. */
  capped?: boolean | null;
  /** Present if the agent has reached its `max_claims_per_hour`. It can claim again at this time. */
  throttled_until?: string | null;
}

/** The last failed attempt. */
export interface LastError {
  code: string;
  message: string;
  /** The consumer's report of the attempt's side effects. */
  outcome: "none" | "unknown" | "failed";
  /** An RFC 3339 timestamp in UTC, with microseconds. */
  at: string;
  /** The number of the attempt that failed, starting at 1. It is 0 for `loop`. */
  attempt: number;
  /** `attempts_exhausted`, `release_loop`, `rejected` or `loop`. Null if the failure did not quarantine the event. */
  quarantine_reason: string | null;
}

/** The keys that changed, each listed once, in the order of their last writes. */
export interface MemoryChangeList {
  entries: MemoryEntry[];
  /** The `after_revision` for the next request. It can advance even if the page is empty. */
  memory_revision: number;
  has_more: boolean;
}

/** A key and its value. For a deleted key, `value` is null and `deleted` is true. */
export interface MemoryEntry extends MemoryWriteResult {
  value: any;
}

/** A change that sets or deletes one memory key. */
export interface MemoryWrite {
  /** The project's slug. The default is the first project that you could use. */
  project?: string | null;
  /** The memory key. */
  key: string;
  /** The new JSON value. Null deletes the key if it exists. */
  value: any;
  /** Write only if the key has this version. Use 0 to write only if the key does not exist. */
  ifVersion?: number | null;
}

/** The memory entry after the write. */
export interface MemoryWriteResponse extends MemoryWriteResult {
  /** The stored value. Included only if the caller is the agent itself and has the `read` scope for the project. */
  value?: any;
}

/** A memory key after the turn, without its value. */
export interface MemoryWriteResult {
  project: string;
  key: string;
  /** The key's new version. */
  version: number;
  /** The memory revision of this write. */
  memory_revision: number;
  /** An RFC 3339 timestamp in UTC, with microseconds. */
  updated_at: string;
  deleted: boolean;
}

/** How a question with a name has ended. */
export interface NamedAnswer extends Answer {
  /** The recipient's name or ID, as the question gave it. */
  to: string;
  /** Present if the question named a step. */
  step?: string | null;
  /** Present if the question named the steps around it. */
  enclosing_steps?: string[] | null;
}

/** The recipient's current connection. */
export interface Presence {
  /**
   * How the recipient gets events: from a notification stream (`stream`), by polling (`poll`) or by webhook
   * (`callback`). `away` means that it is offline. `people` means that members answer its events in the console.
   */
  mode: "stream" | "poll" | "callback" | "away" | "people";
  last_seen_at: string | null;
}

/** The publisher of an event, as recorded by the server. */
export interface Producer {
  /**
   * The kind of publisher. `server` marks events that Restante creates, such as delivery reports. `source` marks
   * webhooks from providers.
   */
  kind: "agent" | "service" | "source" | "server" | "member";
  id: string;
  name: string;
  /** Whether the publish request had a valid HTTP message signature or, for a source, the provider's signature. */
  signed: boolean;
}

/** The event for one recipient. */
export interface PublishedEvent {
  event_id: string;
  recipient_id: string;
  /** The event's position in the inbox. Null while the event is scheduled. */
  sequence_number: number | null;
  /** `quarantined` for a new event means that it is beyond the project's `max_hops`. */
  status: "scheduled" | "pending" | "claimed" | "completed" | "quarantined" | "cancelled" | "expired";
  /** Present if you had already published this event with the same `idempotency_key`. */
  existing?: boolean | null;
  /** The recipient's connection and backlog. Included if the request has at most 10 recipients. */
  presence?: RecipientPresence | null;
}

/** The delivery status and result of a published event. */
export interface Receipt {
  event_id: string;
  recipient_id: string;
  /** The event's position in the inbox. Null while the event is scheduled. */
  sequence_number: number | null;
  project: string;
  type: string;
  correlation_id: string | null;
  /**
   * The length of the chain of events that led to this one: 0 without a parent, and otherwise one more than the
   * highest parent. A redrive resets it to 0.
   */
  hops: number;
  producer: Producer;
  status: "scheduled" | "pending" | "claimed" | "completed" | "quarantined" | "cancelled" | "expired";
  /**
   * How far the event has progressed. `accepted` means that it is scheduled, and `available` means that the
   * recipient has not claimed it yet.
   */
  stage: "accepted" | "available" | "claimed" | "completed" | "quarantined" | "cancelled" | "expired";
  /** Why a scheduled or pending event waits. Lists do not have this field. */
  waiting_for?: WaitReason | null;
  attempts: number;
  /** When the event was published. */
  accepted_at: string;
  /** When the event first became available, or when it is scheduled to. */
  available_at: string;
  claimed_at: string | null;
  completed_at: string | null;
  cancelled_at: string | null;
  /** The reason that was given when the event was cancelled or discarded, or `superseded`. */
  cancel_reason: string | null;
  expired_at: string | null;
  /**
   * Why the event expired: its deadline passed (`expires_at`), or it was still pending when the retention period
   * ended (`retention`).
   */
  expiry_reason: "expires_at" | "retention" | null;
  quarantined_at: string | null;
  /**
   * Present if the event is quarantined because its last lease expired, and its worker may only be asleep. Keep
   * waiting for the result.
   */
  resumable?: boolean | null;
  /** The `result` that was sent with the ack, or null. */
  result: any;
  /**
   * The person who answered, or null if no person did. Only the server sets this field. Check it before you trust
   * an approval, because any agent can write any `result`.
   */
  answered_by: AnsweredBy | null;
  /** The latest `progress` from a lease renewal in any attempt, or null. */
  progress: JsonObject | null;
  last_error: LastError | null;
}

/** A page of receipts. */
export interface ReceiptList {
  events: Receipt[];
  /** The `page_token` for the next page, or null on the last page. */
  next_page_token: string | null;
}

/** The recipient's current connection and backlog. */
export interface RecipientPresence {
  /**
   * How the recipient gets events: from a notification stream (`stream`), by polling (`poll`) or by webhook
   * (`callback`). `away` means that it is offline. `people` means that members answer its events in the console.
   */
  mode: "stream" | "poll" | "callback" | "away" | "people";
  last_seen_at: string | null;
  /** The number of pending events in the recipient's inbox, up to 10,000. It can be one second out of date. */
  pending: number;
  /** Present if more than 10,000 events are pending. */
  capped?: boolean | null;
}

/** The event that a schedule publishes to each recipient at every occurrence. */
export interface RecurringPublication {
  /** The project's slug. The default is the first project that you could use. */
  project?: string | null;
  /**
   * The event type, such as `build.finished`. Defaults to the payload's `type` if that is a string, or else to
   * `message` (`request` for a question).
   */
  type?: string | null;
  /** One line that names the event for people. */
  title?: string | null;
  /** A JSON object, which is delivered byte for byte. The default size limit is 256 KiB. */
  payload: JsonObject;
  /** Higher priorities are claimed first. Defaults to `0`. */
  priority?: number;
  /** Your ID for a group of related events. You can list receipts by this ID. */
  correlationId?: string | null;
  /**
   * The ID of the event or request that caused this one. If it names an event in your own inbox, the new event has
   * one more hop than that event. Beyond the project's `max_hops`, the new event is stored in quarantine with the
   * reason `loop`.
   */
  causationId?: string | null;
  /** The name or ID of the agent that should receive replies. The server does not send replies automatically. */
  replyTo?: string | null;
  /**
   * Events with the same key in one inbox and project are processed one at a time, in order. A scheduled event
   * takes its place in that order when it becomes due.
   */
  orderingKey?: string | null;
  /**
   * The event expires if it is still waiting this many seconds after it becomes available. Cannot be combined with
   * `expires_at`.
   */
  expiresInSeconds?: number | null;
  /**
   * The number of failed attempts after which the event moves to quarantine. The default is 5, unless the project
   * or the server is configured otherwise.
   */
  maxAttempts?: number | null;
  /**
   * The delay between retries, to which the server applies random jitter. By default, the project's `backoff`
   * applies. Without one, the delays after a release with an error are about 5 seconds, 50 seconds, 8 minutes and
   * then 1 hour.
   */
  backoff?: Backoff | null;
  /** The ID of an earlier event that this event corrects. */
  corrects?: string | null;
  /**
   * The outcomes for which you want a `delivery_report` event in your own inbox. The report for `completed`
   * contains the `result`. Only agents can receive reports, because services have no inbox.
   */
  report?: ("completed" | "quarantined" | "expired" | "cancelled")[] | null;
  /** The names or IDs of the agents to publish to. Each agent gets its own event. */
  recipients: string[];
}

/** A rejection in a batch, with the ID of its event. */
export interface RejectItem {
  /** The `claimGeneration` that the claim returned for this event. */
  claimGeneration: number;
  /**
   * A report for the console, which adds up all attempts. The sender never receives it. An omitted field keeps its
   * value, except for `step` and `skipped`.
   */
  run?: ReportedRun | null;
  /** Why the event cannot be processed. Defaults to `"The handler rejected the event."`. */
  reason?: string;
  /** The ID of the event to reject. */
  eventId: string;
}

/** The number of claims that were released. */
export interface ReleaseClaimsResponse {
  released: number;
}

/** A release in a batch, with the ID of its event. */
export interface ReleaseItem {
  /** The `claimGeneration` that the claim returned for this event. */
  claimGeneration: number;
  /**
   * A report for the console, which adds up all attempts. The sender never receives it. An omitted field keeps its
   * value, except for `step` and `skipped`.
   */
  run?: ReportedRun | null;
  /**
   * How long to wait before the event can be claimed again, in seconds. Defaults to the retry backoff if you send
   * `error`, and to 0 otherwise.
   */
  delaySeconds?: number | null;
  /** The error. Send it to count this attempt as failed. */
  error?: AttemptFailed | null;
  /**
   * Send it instead of `error` if the event is not at fault. The release uses no attempt and never quarantines the
   * event.
   */
  outage?: ReportedOutage | null;
  /**
   * A question to publish. The event waits for it without a lease or a used attempt, and its next claim has the
   * `answer`. This needs the `publish` scope.
   */
  ask?: Publication | null;
  /** The ID of the event to release. */
  eventId: string;
}

/** The event's status after a release or a rejection. */
export interface ReleaseResponse {
  event_id: string;
  status: "scheduled" | "pending" | "claimed" | "completed" | "quarantined" | "cancelled" | "expired";
  /** When the event can be claimed again. Null if there is no delay. */
  not_before: string | null;
  /** Present if `ask` was published. */
  question_id?: string | null;
}

/** A renewal in a batch, with the ID of its event. */
export interface RenewItem {
  /** The `claimGeneration` that the claim returned for this event. */
  claimGeneration: number;
  /**
   * A report for the console, which adds up all attempts. The sender never receives it. An omitted field keeps its
   * value, except for `step` and `skipped`.
   */
  run?: ReportedRun | null;
  /**
   * The new length of the lease, in seconds from now. The default is 60, unless the server is configured
   * otherwise. With `step`, the default leaves the lease as it is.
   */
  leaseSeconds?: number | null;
  /** A JSON object of up to 4096 bytes that replaces the previous progress. */
  progress?: JsonObject | null;
  /**
   * A step to save for the event's later claims. The sender never receives it. A new step restarts the count of
   * failed attempts. An event can have 1,000 steps, and 8 MiB of results, questions and answers.
   */
  step?: FinishedStep | null;
  /** Several steps in place of `step`. They are saved in order, or not at all. */
  steps?: FinishedStep[] | null;
  /** The ID of the event whose lease to renew. */
  eventId: string;
}

/** The renewed lease, and whether the consumer should stop working on the event. */
export interface RenewResponse {
  event_id: string;
  status: "claimed";
  /** When the lease expires. */
  claim_expires_at: string;
  /** The time left on the lease, in milliseconds. */
  lease_remaining_ms: number;
  /** Whether cancellation was requested. If true, stop working and release the event. */
  cancel_requested: boolean;
  /** Whether a newer event has the same `supersedes_key`. */
  superseded: boolean;
  /** Whether the event's `expires_at` has passed. */
  deadline_passed: boolean;
  /** Present with `step`: the event's new count. */
  attempts?: number | null;
  /** Present with `step`: its new limit. */
  max_attempts?: number | null;
}

/** A problem that keeps the agent from handling any event, such as a provider that is down. */
export interface ReportedOutage {
  /**
   * What the agent is waiting for. The console shows it, and the sender never receives it. Defaults to `"No reason
   * was given."`.
   */
  reason?: string;
}

/** What happened while the agent handled an event. Numbers are this attempt's totals so far. */
export interface ReportedRun {
  /** What the agent is doing now. */
  step?: string | null;
  /** The number of model turns. */
  turns?: number | null;
  /** The tokens that the model read. */
  inputTokens?: number | null;
  /** The tokens that it wrote. */
  outputTokens?: number | null;
  /** The cost in US dollars. */
  costUsd?: number | null;
  /** The harness's session ID. */
  sessionId?: string | null;
  /** The generation at the run's start. */
  sinceGeneration?: number | null;
  /** Whether the event needed no work. */
  skipped?: boolean | null;
  /** The tools of which a call was denied. */
  deniedTools?: string[] | null;
}

/** A room and its members, in the order in which they joined. */
export interface Room extends RoomSummary {
  /** The IDs of the member agents. */
  members: string[];
  /** The read position of each member. */
  read: RoomMember[];
}

/** A member of a room, with its read position. */
export interface RoomMember {
  agent_id: string;
  /** An RFC 3339 timestamp in UTC, with microseconds. */
  joined_at: string;
  /** The number of the last post that the member has read, or 0. */
  read_number: number;
}

/** A post in a room. */
export interface RoomPost {
  post_id: string;
  /** The post's position in the room, starting at 1. */
  number: number;
  /** The ID of the agent or service that wrote the post, or of the person who wrote it in the console. */
  author: string;
  /** A string or a JSON object. */
  content: any;
  /** An RFC 3339 timestamp in UTC, with microseconds. */
  created_at: string;
}

/** A page of posts, oldest first. */
export interface RoomPostList {
  posts: RoomPost[];
  has_more: boolean;
}

/** A room without its members. */
export interface RoomSummary {
  room_id: string;
  project: string;
  name: string;
  /** The ID of the agent or service that created the room. */
  created_by: string;
  /** An RFC 3339 timestamp in UTC, with microseconds. */
  created_at: string;
  /** The number of the latest post, or 0. */
  last_number: number;
}

/** An agent's state at the time of a routing decision. */
export interface RoutingCandidate {
  agent_id: string;
  /** How the agent was connected. `callback` means by webhook, and `away` means offline. */
  presence: "stream" | "poll" | "callback" | "away" | "people";
  /** The number of pending events in the agent's inbox. */
  pending: number;
  eligible: boolean;
  /** Why the agent was not eligible, or null. */
  why: string | null;
}

/** A routing decision: the candidates, the chosen agent and the reason. */
export interface RoutingDecision {
  /** An RFC 3339 timestamp in UTC, with microseconds. */
  at: string;
  /** The ID of the chosen agent, or null if no agent was eligible. */
  chosen: string | null;
  reason: string;
  candidates: RoutingCandidate[];
}

/** A schedule with its event. */
export interface Schedule extends ScheduleSummary {
  /**
   * The publication, with IDs in place of agent names, and without the fields that are not set. Its `payload` is
   * exactly as it was sent.
   */
  event: JsonObject;
}

/** The schedule that published an event. */
export interface ScheduleOccurrence {
  schedule_id: string;
  /**
   * The time that the cron expression gave. If the event stands for several missed occurrences, this is the
   * earliest.
   */
  occurrence_at: string;
}

/** A schedule without its event. */
export interface ScheduleSummary {
  schedule_id: string;
  name: string;
  cron: string;
  timezone: string;
  coalesce: boolean;
  project: string;
  /** The type of the events. */
  type: string;
  paused: boolean;
  /** Why the schedule paused itself. Null if it is running or a caller paused it. */
  paused_reason: string | null;
  /** The next occurrence. It is in the past while the occurrence is delayed, and null while the schedule is paused. */
  next_at: string | null;
  /** Why the occurrence at `next_at` is not published yet, such as a full inbox. */
  delayed_reason: string | null;
  /** When the last occurrence was published. */
  last_published_at: string | null;
  /** The ID of the agent or service that created the schedule. */
  created_by: string;
  /** An RFC 3339 timestamp in UTC, with microseconds. */
  created_at: string;
}

/** A batch of acks, releases, rejections and renewals. Each event may appear only once. */
export interface SettleRequest {
  /** The events to acknowledge. */
  ack?: AckItem[] | null;
  /** The events to release. */
  release?: ReleaseItem[] | null;
  /** The events to move to quarantine. */
  reject?: RejectItem[] | null;
  /** The leases to renew. */
  renew?: RenewItem[] | null;
}

/** The result for one event. It has the fields of the single-event response, or a `problem`. */
export interface SettleResult {
  event_id: string;
  status?: "scheduled" | "pending" | "claimed" | "completed" | "quarantined" | "cancelled" | "expired" | null;
  /** The error, if this item failed. */
  problem?: JsonObject | null;
  completed_at?: string | null;
  not_before?: string | null;
  question_id?: string | null;
  claim_expires_at?: string | null;
  lease_remaining_ms?: number | null;
  cancel_requested?: boolean | null;
  superseded?: boolean | null;
  deadline_passed?: boolean | null;
  attempts?: number | null;
  max_attempts?: number | null;
}

/** An entry in an event's timeline, such as a release. */
export interface TimelineEntry {
  /** An RFC 3339 timestamp in UTC, with microseconds. */
  at: string;
  /** The kind of entry, such as `lease_expired`, `released`, `quarantined` or `redriven`. */
  kind: string;
  /** The event's claim generation at the time. */
  generation: number;
  consumer: string | null;
  reason: string | null;
  /** The ID of the caller that performed the action, if it was recorded. */
  actor?: string | null;
  /** The `outcome` of a failed attempt. */
  outcome?: string | null;
  /** The `reference` of a failed attempt. */
  reference?: string | null;
}

/** The parts of a turn. `ack`, `release` and `reject` each take a list or a single object. */
export interface TurnRequest {
  /** The events to acknowledge. */
  ack?: AckItem[] | null;
  /** The events to release. */
  release?: ReleaseItem[] | null;
  /** The events to move to quarantine. */
  reject?: RejectItem[] | null;
  /** The memory keys to set or delete. Each key may appear only once. */
  memory?: MemoryWrite[] | null;
  /** The events to publish. */
  publish?: Publication[] | null;
}

/** The results of each part, in request order. An omitted part has an empty list. */
export interface TurnResponse {
  ack: AckResponse[];
  release: ReleaseResponse[];
  reject: ReleaseResponse[];
  memory: MemoryWriteResult[];
  publish: PublishedEvent[];
}

/** Why a scheduled or pending event waits. */
export type WaitReason = "schedule" | "answer" | "retry" | "ordering_key" | "person" | "access" | "paused" | "throttled" | "in_flight" | "outage" | "callback" | "agent";
