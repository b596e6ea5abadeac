/** The worker: Agent, the Delivery that its handler receives, and the outcomes that the handler returns. */
import type { Client, Publication, PublishOptions } from "./client.js";
import type { CursorGone } from "./errors.js";
import type * as wire from "./wire.js";

/**
 * Why a handler must stop. `lease_lost`: the event has ended, or another worker has claimed it. `lease_expired`: the
 * lease has run out, and the server is unreachable. `access_denied`: the agent was disabled or its credentials revoked.
 * `cancel_requested`: the producer cancelled the event, but an ack still completes it. `shutdown`: the agent is stopping.
 * `timeout`: the server no longer waits for the callback's response.
 */
export type StopReason = "lease_lost" | "lease_expired" | "access_denied" | "cancel_requested" | "shutdown" | "timeout";

/** A claimed event. Pass `signal` to anything that can be aborted, and check `stopped` in long loops. */
export interface Delivery<Payload = any> extends Readonly<Omit<wire.Event, "payload">> {
  readonly payload: Payload;
  /** The event. `delivery.payload` is short for `delivery.event.payload`, and likewise for its other fields. */
  readonly event: Omit<wire.ClaimedEvent, "payload"> & { payload: Payload };
  /** The event's fencing token. It increases with every claim of this event. */
  readonly generation: number;
  /** The fencing token of the event's ordering key, or null without a key. It increases with every claim of the key. */
  readonly fence: number | null;
  /** How many events of the ordering key were quarantined, cancelled or expired just before this one. */
  readonly orderingGap: number;
  /** Aborted with a Stopped error when the handler must stop. */
  readonly signal: AbortSignal;
  readonly stopReason: StopReason | null;
  /**
   * Whether the handler must stop. If a handler reads true here and then returns nothing, the event is not acked.
   * Return `new Ack()` if the work was finished anyway.
   */
  readonly stopped: boolean;
  /** The time left on the lease by the local clock, in milliseconds. Renewals extend it. */
  readonly leaseRemainingMs: number;
  /** The publisher's W3C traceparent, or null. In Node, the handler's own requests carry it automatically. */
  readonly traceparent: string | null;
  /** For a redelivered event, the traceparents that a new trace should link to. Empty on the first attempt. */
  readonly links: string[];
  /** Set this if the handler acks the event without doing its usual work. The event then does not end an outage. */
  skipped: boolean;
  /** Throw Stopped if the handler must stop. */
  throwIfStopped(): void;
  /** A report for the console, sent with the next renewal and the settlement. An invalid field throws ConfigurationError. */
  run: Readonly<wire.ReportedRun> | null;
  /** The latest progress: from report(), or before that from an earlier attempt. */
  readonly progress: wire.JsonObject | null;
  /**
   * Record progress for the producer's receipt and for the next attempt. It is sent with the next renewal, or before
   * the event is settled. A text is stored as `{ message: text }`.
   * @throws {TypeError} If `progress` is neither a text nor a JSON object.
   * @throws {RangeError} If it is larger than 4 KiB.
   */
  report(progress: string | wire.JsonObject): void;
  /**
   * Run `work` once for this event, and return its result after the server has saved it. A later run of the handler
   * gets the saved result without calling `work`. A crash before the save repeats the step.
   *
   * If the handler catches the function's error and goes on, later runs get a copy of it from the same call, until the
   * handler asks for a retry by throwing. Test a copy's `name` or `code`, because it may lack your own class.
   * @example
   * const draft = await delivery.step("draft", () => model.write(delivery.payload));
   * @param name 1 to 100 characters, used once in a run. In a loop, add the item's ID. An event has at most 1,000 steps.
   * @param work A plain or async function. Make choices, check results and set timeouts inside it. Every run gets its
   *   result as JSON.
   * @throws The function's error. Any other error interrupts the run: it decides the outcome even if the handler catches
   *   it, and no further step starts.
   */
  step<Value>(name: string, work: () => Value): Promise<AsJson<Awaited<Value>>>;
  /**
   * Ask an agent or a question inbox once for this event, and return the answer. Without an answer, the event waits
   * without a lease or an attempt, and the handler later runs again from its start. The promise then never settles,
   * unless other steps still run after a lease. In that case, it is rejected with an error named "Waiting".
   *
   * After a decline, an edit or a response, read the answer's `decision` or `value`. Until then, no new step starts and
   * the event cannot complete, so it moves to quarantine with `answer_unread`.
   * @example
   * const review = await delivery.ask("review", "approvals", { text: "Send this?", proposal: draft });
   * if (review.decision === "accept") await delivery.step("send", () => send(review.value));
   * @param name 1 to 100 characters, used once in a run. An event has at most 100 questions.
   * @param payload It must be the same in every run, as must `to`. Otherwise the event is rejected.
   * @param options By default, the question is in the event's project and expires in 7 days.
   * @throws {AskFailed} If the question has ended without a result. Unless you catch this, the event is rejected.
   */
  ask<Value = any>(
    name: string,
    to: string,
    payload: object,
    options?: Omit<PublishOptions, "orderingKey" | "idempotencyKey">,
  ): Promise<AskResult<Value>>;
}

/** What a person can decide about a question. */
export type Decision = "accept" | "edit" | "respond" | "decline";

/** The answer to delivery.ask(). */
export interface AskResult<Value = any> {
  /** Null unless a person answered, so no agent's result can look like an acceptance. */
  decision: Decision | null;
  /** The accepted or edited proposal, the person's text or choice, or the agent's result. */
  value: Value;
  answeredBy: wire.AnsweredBy | null;
}

type Json = null | boolean | number | string | Json[] | { [key: string]: Json };
type Method = (...args: any[]) => unknown;

/** A value after it was stored as JSON. A Date becomes a string, undefined becomes null, and methods are gone. */
export type AsJson<Value> = unknown extends Value
  ? Value
  : Value extends Json
    ? Value
    : Value extends { toJSON(): infer Plain }
      ? AsJson<Plain>
      : Value extends void
        ? null
        : Value extends bigint
          ? number | bigint
          : Value extends Method | symbol | ReadonlyMap<unknown, unknown> | ReadonlySet<unknown>
            ? never
            : Value extends readonly unknown[]
              ? AsArray<Value>
              : { [Key in keyof Value as FieldName<Key, Value[Key]>]: AsField<Value[Key]> };
// TypeScript expands a mapped array at once, which never ends for a recursive type. So only tuples are mapped.
type AsArray<Items extends readonly unknown[]> = number extends Items["length"]
  ? AsJson<Items[number]>[]
  : { [Index in keyof Items]: AsJson<Items[Index]> };
type FieldName<Key, Field> = unknown extends Field ? Key : [Field] extends [Method] ? never : Key;
type AsField<Field> = Field extends undefined ? undefined : AsJson<Field>;

/** Any value that JSON can represent, including class instances and objects with `toJSON`. */
type Result = null | boolean | number | bigint | string | object;

/** Completes the event. `result` is any JSON value up to the server's payload limit, and null means no result. */
export class Ack {
  constructor(result?: Result);
  readonly result: any;
}
/**
 * Returns the event to the inbox (nack), claimable after `delaySeconds`. The attempt does not count.
 * The default delay is a second, and doubles with each earlier release, up to five minutes.
 * The constructor throws ConfigurationError for an unknown or mistyped option.
 */
export class Release {
  constructor(options?: { delaySeconds?: number | null });
  readonly delaySeconds: number | null;
}
/** Moves the event to quarantine (the dead-letter queue). `reason` is truncated to 2,000 characters. */
export class Reject {
  constructor(reason: string);
  readonly reason: string;
}
/**
 * Settles the event, publishes events and writes memory in one transaction. Give at most one of `ack`, `release` and
 * `reject`; the default is an ack without a result. The constructor throws ConfigurationError for an unknown or mistyped part.
 */
export class Turn {
  constructor(parts?: {
    ack?: Ack | Result;
    release?: Release | AttemptFailed | Outage | null;
    reject?: Reject | null;
    publish?: Publication[];
    /**
     * Values by key, or explicit writes, by default in the event's project. A null value deletes the key. With
     * `{ ...entry, value }`, the turn fails if the key has changed since `entry` was read.
     */
    memory?: Record<string, Result> | wire.MemoryWrite[];
  });
  readonly ack: any;
  readonly release: Release | AttemptFailed | Outage | null;
  readonly reject: Reject | null;
  readonly publish: Publication[];
  readonly memory: any;
}
/** Throw this from a handler to fail the attempt with `code`. Any other error uses its name as the code. */
export class AttemptFailed extends Error {
  readonly delaySeconds: number | null;
  constructor(
    code: string,
    message?: string,
    options?: { outcome?: wire.LastError["outcome"]; reference?: string | number | bigint; delaySeconds?: number },
  );
}
/**
 * Throw this from a handler when a service that it needs, such as a model provider, is down. The agent releases its
 * events without using an attempt and stops claiming. It then tries one event at a time until one succeeds.
 */
export class Outage extends Error {
  /**
   * @param reason A description for the log and the console, shortened to 500 characters. The sender never sees it.
   * @param seconds The wait before the next try, limited to between 1 second and 1 hour. If it is not a positive
   *   number, the wait is 5 seconds and doubles up to 5 minutes.
   */
  constructor(reason: string, seconds?: number | null);
  readonly reason: string;
  readonly seconds: number | null;
}

/** A plain value acks the event with that result. A result that cannot be stored rejects the event. */
// biome-ignore lint/suspicious/noConfusingVoidType: A handler may end with a call that returns nothing.
export type HandlerResult = void | undefined | Result | Ack | Release | Reject | Turn;
/** Handles one event. Throwing anything but a Release, a Reject or an outage fails the attempt. */
export type Handler = (delivery: Delivery) => HandlerResult | Promise<HandlerResult>;

/** The number of events that a run claimed, and how each ended. Events that were released unstarted do not count. */
export interface Summary {
  claimed: number;
  acked: number;
  /** Acked without calling the handler, because the event was finished earlier. */
  known: number;
  released: number;
  /** Released with an error. */
  failed: number;
  rejected: number;
  /** The lease ended before the server received the outcome. */
  stale: number;
  /** The handler stopped because its lease ended, so nothing was sent. */
  stopped: number;
  /** No settle request succeeded. The lease will expire. */
  unsettled: number;
}

/** The options of `new Agent()`. */
export interface AgentOptions {
  /** How many handlers run at once, from 1 to 1,000. Default: 1. */
  concurrency?: number;
  /**
   * How many handlers may wait in ask() without counting towards `concurrency`, from 0 to 1,000. Other events start
   * meanwhile. With 0, two agents that ask each other wait until a timeout. Default: 32.
   */
  maxWaiting?: number;
  /**
   * Whether to claim up to 250 events ahead while the handler is fast. An event that has not started after 0.1 seconds
   * is released. With false, the agent claims only as many events as it can start. Default: true.
   */
  prefetch?: boolean;
  /** Whether to send the stack trace of a failed attempt. The event's sender never gets it. Default: true. */
  sendTraces?: boolean;
  /** Error classes that count as an Outage, such as a model provider's connection and rate limit errors. */
  outageErrors?: readonly (abstract new (
    ...args: any[]
  ) => Error)[];
  /**
   * The lease (visibility timeout) in seconds, from 1 to 43,200. Default: 60. It is renewed in the
   * background, so it needs to cover only server downtime, not the handler's run time.
   */
  leaseSeconds?: number;
  /** Claim only from these projects. Default: every project that the agent may claim from. */
  projects?: string[];
  /** The name under which leases are held. Default: the host's name, if any, and an ID that survives a restart. */
  consumer?: string;
  /** How long stop() waits for handlers before it aborts them. Default: 20. */
  drainSeconds?: number;
  /** Whether to listen to the notification stream. With false, the agent only polls. Default: true. */
  stream?: boolean;
  /** Called after a 410 and before claiming resumes. `state` is null if it could not be fetched. */
  recovery?(gone: CursorGone, state: wire.AgentState | null): void | Promise<void>;
  /** Default: warnings and errors go to the console. */
  log?: { info(text: string): void; warn(text: string): void; error(text: string): void };
}

/** Claims events, calls the handler for each, renews their leases and settles them. */
export class Agent {
  /** @throws {ConfigurationError} If an option is out of range. */
  constructor(client: Client, handler: Handler, options?: AgentOptions);
  /**
   * Handle events until stop() is called. The agent retries during server downtime, and if it loses access later.
   * @param options.untilEmpty Return once nothing is claimable and every event is settled. Default: false.
   * @param options.giveUpSeconds With `untilEmpty`, throw if server downtime or an outage would last longer. Null
   *   waits forever. Default: 60.
   * @param options.handleSignals In Node, stop on SIGTERM and SIGINT. Unless the application handles that signal
   *   too, the process then ends at most three seconds after its last agent has stopped. Default: true.
   * @throws {Outage} With `untilEmpty`, if events remain in the inbox because of an outage.
   * @throws {RestanteError} For an error that retrying cannot fix, such as wrong credentials. With `untilEmpty`, also
   *   for every access error.
   */
  run(options?: { untilEmpty?: boolean; giveUpSeconds?: number | null; handleSignals?: boolean }): Promise<Summary>;
  /** Stop claiming, let handlers finish within `drainSeconds`, and release the rest. A second call ends the wait. */
  stop(): void;
}

/**
 * Return the running handler's delivery, for code that does not get it, such as an agent's tool.
 * @throws ConfigurationError if no handler runs, or the runtime lacks AsyncLocalStorage.
 */
export function currentDelivery(): Delivery;
