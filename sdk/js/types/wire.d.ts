/** The API's request and response bodies. Timestamps are RFC 3339 strings. Responses may have additional fields. */
export type Json = null | boolean | number | string | Json[] | { [name: string]: Json };
export type JsonObject = { [name: string]: Json };

/** Any value that JSON can represent, including class instances and objects with `toJSON`. Null means no result. */
export type Result = null | boolean | number | string | object;

export type EventStatus =
  | "scheduled" | "pending" | "claimed" | "completed" | "quarantined" | "cancelled" | "expired";

export interface Producer {
  /** "agent", "service", "source", "member" or "server". */
  kind: string;
  id: string;
  name: string | null;
  signed?: boolean;
}

export interface Event<Payload = any> {
  event_id: string;
  sequence_number: number | null;
  project: string;
  type: string;
  title?: string;
  priority: number;
  correlation_id: string | null;
  causation_id: string | null;
  /** The length of the chain of events that caused this one. */
  hops: number;
  reply_to: string | null;
  ordering_key: string | null;
  ordering_sequence: number | null;
  producer: Producer | null;
  /** Null once the event has a final status. */
  payload: Payload;
  status: EventStatus;
  attempts: number;
  max_attempts: number;
  created_at: string;
  available_at: string | null;
  not_before: string | null;
  expires_at: string | null;
  corrects: string | null;
  redriven: boolean;
  traceparent: string | null;
  /** Present if a schedule published the event. After downtime, `occurrence_at` is the earliest missed time. */
  schedule?: { schedule_id: string; occurrence_at: string };
}

/** A leased event. Settling it requires `claim_generation`. `fence` is the fencing token of its ordering key. */
export interface ClaimedEvent<Payload = any> extends Event<Payload> {
  claim_generation: number;
  fence: number | null;
  claim_expires_at: string;
  lease_remaining_ms: number;
  /** The last progress that an earlier attempt reported. */
  progress?: JsonObject | null;
  /** Present if the event has asked a question. */
  answer?: Answer;
  /** Present if this many numbers just before `ordering_sequence` were skipped. */
  ordering_gap?: number;
}

/** How the question of an Ask has ended. `event_id` is the ID of the question. */
export interface Answer {
  event_id: string;
  type: string;
  status: "completed" | "quarantined" | "cancelled" | "expired";
  /** The recipient's result. That of a person has `decision` and `value`. */
  result: any;
  /** The person who answered, or null. Check it before you act on an approval. */
  answered_by: AnsweredBy | null;
  /** The payload that was asked. After an erasure, it and `result` are null. */
  question: JsonObject | null;
  /** Whether the event was redriven after this answer. */
  redriven: boolean;
}

export interface EventDetail extends Event {
  result: Json;
  progress: JsonObject | null;
  last_error: JsonObject | null;
  timeline: { at: string; kind: string; generation: number | null; consumer: string | null; reason: string | null; outcome?: Failure["outcome"]; reference?: string }[];
}

export interface Page {
  events: Event[];
  next_cursor: number;
  has_more: boolean;
  claimable: number;
  epoch: string;
  next_poll_ms: number;
  etag: string | null;
}

export interface Claim {
  events: ClaimedEvent[];
  claim_id: string;
  /** The number of events that are still claimable. It is only a lower bound if the claim had settlements. */
  claimable: number;
  next_poll_ms: number;
  reason?: "paused" | "throttled" | "in_flight";
  /** When a throttled agent can claim again. */
  throttled_until?: string;
  /** The `claim_id` was used before, and none of its leases is still active. */
  spent?: boolean;
  /** The earliest time at which the leases can have started, in seconds on the client's monotonic clock. */
  sent_at: number;
}

export interface Stats {
  pending: number;
  claimable: number;
  scheduled: number;
  claimed: number;
  quarantined: number;
  oldest_pending_age_seconds: number | null;
  head: number;
  oldest_cursor: number;
  epoch: string;
  streams: number;
  throttled_until?: string;
  last_seen_at: string | null;
}

export interface State {
  cursor: number;
  epoch: string;
  memory_revision: number;
  claimable: number;
  assignments: JsonObject[];
  memory: MemoryEntry[];
  next_page_token?: string | null;
}

export interface Failure {
  code: string;
  message: string;
  /** The attempt's side effects: it had none, they are unknown, or it ran and failed (the default). */
  outcome?: "none" | "unknown" | "failed";
  /** A stack trace of up to 16 KiB. The console shows it, and the API never returns it. */
  trace?: string;
  /** Another system's ID for what may have happened, in up to 255 characters. The sender never gets it. */
  reference?: string;
}

export interface Publication {
  /** The names or IDs of agents. */
  recipients?: string[];
  /** An alternative to `recipients`. */
  to?: string | string[];
  /** Default: the only project of the client or the recipients. In a handler's Turn, the event's project. */
  project?: string;
  type?: string;
  payload: JsonObject;
  /** One line of at most 200 characters that names the event for people. */
  title?: string;
  priority?: number;
  correlation_id?: string;
  /** Default: the event that is being handled. */
  causation_id?: string;
  reply_to?: string;
  ordering_key?: string;
  available_at?: string;
  delay_seconds?: number;
  expires_at?: string;
  expires_in_seconds?: number;
  max_attempts?: number;
  backoff?: { base_seconds?: number; max_seconds?: number };
  corrects?: string;
  idempotency_key?: string;
  supersedes_key?: string;
  /** The statuses that send the publishing agent a delivery_report event. */
  report?: ("completed" | "quarantined" | "expired" | "cancelled")[];
}

/** The member who answered a question in the console, as verified by the server. */
export interface AnsweredBy {
  id: string;
  email: string;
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
  result?: Json;
  /** Set if a person answered. */
  answered_by?: AnsweredBy;
  reason?: string | null;
  at: string;
}

export type Presence = "stream" | "poll" | "callback" | "away" | "people";

export interface PublishedEvent {
  event_id: string;
  recipient_id: string;
  sequence_number: number | null;
  /** It is quarantined if the event exceeds its project's hop limit. */
  status: EventStatus;
  presence?: { mode: Presence; last_seen_at: string | null; pending: number };
  existing?: boolean;
}

/** The inherited fields are those of the only event. With several events, reading them throws a TypeError. */
export interface PublishResult extends Readonly<PublishedEvent> {
  events: PublishedEvent[];
  idempotency_key: string;
  /** Whether the server had already processed a request with this idempotency key. */
  replayed: boolean;
}

export interface Receipt {
  event_id: string;
  status: string;
  recipient_id: string;
  type: string;
  correlation_id: string | null;
  hops: number;
  /** Why a pending or scheduled event waits, such as "answer". A list of receipts omits it. */
  waiting_for?: string | null;
  cancel_reason: string | null;
  expiry_reason: "expires_at" | "retention" | null;
  result: Json;
  /** The person who answered, or null if no person did. */
  answered_by: AnsweredBy | null;
  progress: JsonObject | null;
  attempts: number;
  last_error: JsonObject | null;
  /** Present if the event is quarantined, but its worker may only be asleep and can still complete it. */
  resumable?: true;
}

/** An agent that the client may publish to. */
export interface DirectoryEntry {
  agent_id: string;
  name: string;
  description: string | null;
  capabilities: string[];
  /** The projects in which the client may publish to the agent. */
  projects: string[];
  presence: { mode: Presence; last_seen_at: string | null };
}

/** A task, and the rules for choosing its agent. */
export interface AssignmentRequest {
  payload: JsonObject;
  capability?: string;
  /** The names or IDs of the agents to choose from. */
  candidates?: string[];
  /** Default: the only project in which the client may publish. */
  project?: string;
  policy?: "least_loaded" | "sticky" | "in_order";
  sticky_key?: string;
  deadline_seconds?: number;
  unread_timeout_seconds?: number;
  max_candidates?: number;
  /** The states that send the assigning agent a delivery_report event. */
  report?: ("completed" | "unroutable" | "cancelled" | "expired")[];
  /** Default: the event that is being handled. */
  causation_id?: string;
}

export interface Assignment {
  assignment_id: string;
  project: string;
  state: "assigned" | "completed" | "unroutable" | "cancelled" | "expired";
  /** The current or most recent agent, and its work_assignment event. */
  agent_id: string | null;
  event_id: string | null;
  policy: "least_loaded" | "sticky" | "in_order";
  capability: string | null;
  routing: {
    at: string;
    chosen: string | null;
    reason: string;
    candidates: { agent_id: string; presence: Presence; pending: number; eligible: boolean; why: string | null }[];
  }[];
  result: Json;
  /** Why the assignment ended without being completed. */
  reason: string | null;
  created_by: string;
  created_at: string;
  deadline_at: string | null;
  ended_at: string | null;
}

export interface RoomSummary {
  room_id: string;
  project: string;
  name: string;
  created_by: string;
  created_at: string;
  /** The number of the latest post, or 0. */
  last_number: number;
}

export interface Room extends RoomSummary {
  members: string[];
  read: { agent_id: string; joined_at: string; read_number: number }[];
}

export interface Post {
  post_id: string;
  number: number;
  author: string;
  content: string | JsonObject;
  created_at: string;
}

/** The event that a schedule publishes. `causation_id` has no default here. */
export type RecurringPublication = { recipients: string[] } & Omit<
  Publication,
  "idempotency_key" | "supersedes_key" | "available_at" | "delay_seconds" | "expires_at"
>;

export interface NewSchedule {
  /** A name that none of this client's other schedules has. */
  name: string;
  /** Minute, hour, day of month, month and day of week, such as "0 9 * * MON-FRI". */
  cron: string;
  /** The IANA time zone of `cron`. Default: "UTC". */
  timezone?: string;
  /** Whether an occurrence cancels the earlier ones that are still pending. Default: true. */
  coalesce?: boolean;
  event: RecurringPublication;
}

export interface ScheduleSummary {
  schedule_id: string;
  name: string;
  cron: string;
  timezone: string;
  coalesce: boolean;
  project: string;
  type: string;
  paused: boolean;
  /** Why the schedule paused itself. Null if a caller paused it. */
  paused_reason: string | null;
  /** The next occurrence. It is null while paused, and in the past while delayed. */
  next_at: string | null;
  /** Why the occurrence at `next_at` is not published yet, such as a full inbox. */
  delayed_reason: string | null;
  last_published_at: string | null;
  created_by: string;
  created_at: string;
}

export interface Schedule extends ScheduleSummary {
  event: RecurringPublication;
}

export interface MemoryEntry {
  project: string;
  key: string;
  value: Json;
  version: number;
  memory_revision: number;
  updated_at: string;
  deleted?: boolean;
}

/** The response to a write. It has no `value` if the writer may not read the entry. */
export type WrittenEntry = Omit<MemoryEntry, "value"> & { value?: Json };

export interface MemoryChanges {
  entries: MemoryEntry[];
  memory_revision: number;
  has_more: boolean;
}

/** A write in a turn. A null `value` deletes the key. `if_version` is the required version, or 0 for a new key. */
export interface MemoryWrite {
  project: string;
  key: string;
  value: Json;
  if_version?: number;
}

/** A report for the console, which the sender never gets. The numbers are this attempt's totals so far. */
export interface RunReport {
  step?: string;
  turns?: number;
  input_tokens?: number;
  output_tokens?: number;
  cost_usd?: number;
  session_id?: string;
  denied_tools?: string[];
  skipped?: boolean;
  /** The generation at which the run began. The worker sets it. */
  since_generation?: number;
}

export interface Settlement {
  event_id: string;
  claim_generation: number;
  run?: RunReport;
}

/** The body of a batch settle request. */
export interface SettleRequest {
  ack?: (Settlement & { result?: Result })[];
  release?: (Settlement & { delay_seconds?: number; error?: Failure; outage?: { reason: string }; ask?: Publication })[];
  reject?: (Settlement & { reason: string })[];
  renew?: (Settlement & { lease_seconds?: number; progress?: JsonObject })[];
}

export interface TurnParts extends Omit<SettleRequest, "renew"> {
  memory?: MemoryWrite[];
  publish?: Publication[];
}

/** A message on the notification stream. */
export type Frame =
  | { kind: "ready"; epoch: string; head: number; claimable: number; heartbeat_seconds: number }
  | { kind: "inbox_updated"; cursor_hint: number }
  | { kind: "heartbeat" }
  | { kind: "reconnect"; reason: "shutdown" | "token_expired" | "replaced" | "lifetime"; retry_after_ms: number }
  | { kind: "revoked" }
  | { kind: "unknown"; name: string };
