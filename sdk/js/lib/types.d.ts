/** The types that the modules in this folder share. Only the type check reads this file. */
import type { AgentOptions } from "../types/agent.js";
import type { Client, Frame, Position } from "../types/client.js";
import type * as wire from "../types/wire.js";
import type { ClientCore } from "./core.js";
import type * as errors from "./errors.js";
import type { Delivery } from "./job/delivery.js";
import type { Ack, Reject, Release, Turn } from "./job/outcomes.js";

export type { AgentOptions, StopReason, Summary } from "../types/agent.js";
export type { Client, ClientOptions, Frame, Position } from "../types/client.js";
export type * from "../types/wire.js";

// These members exist at run time, but are not public.
declare module "../types/client.js" {
  interface Client {
    readonly core: ClientCore;
    claim(options: wire.ClaimRequest): Promise<Claim>;
  }
}
declare module "../types/wire.js" {
  interface ClaimResponse {
    /** The local time, in seconds, from which the leases count. */
    sent_at: number;
  }
  interface RenewResponse {
    sent_at: number;
  }
}

/** What the browser tabs that share a stream send to each other. */
export type TabMessage = Frame | { kind: "lost" } | { kind: "who" };
export type Handler = (delivery: Delivery) => unknown;
export type Log = AgentOptions["log"];
export type Claim = Awaited<ReturnType<Client["leases"]["resume"]>>;

/** An error of the SDK. The code reads the properties of several classes, which the other classes lack. */
export type SdkError = errors.RestanteError &
  Partial<
    errors.ValidationFailed & errors.InsufficientScope & errors.StaleClaim & errors.TurnConflict & errors.OAuthError
  >;

/** See `systemClock`. All times are in seconds. */
export interface Clock {
  now(): number;
  wall(): number;
  sleep(seconds: number, signal?: AbortSignal): Promise<void>;
  onStep?(listener: (now: number) => void): () => void;
}

/** The options of an Agent and of one run. */
export interface WorkerOptions extends AgentOptions {
  untilEmpty: boolean;
  giveUpSeconds: number | null;
}

/** The Ack, Release or Reject that ends a lease. */
export interface Settlement extends Partial<Ack & Release & Reject> {
  error?: { code: string; message: string; outcome: string; trace?: string };
  outage?: wire.ReportedOutage;
  ask?: wire.JsonObject;
}
export type Outcome = Settlement | Turn;

/** An outcome that waits for a request. `item` is its part of the body. */
export interface QueuedOutcome {
  delivery: Delivery;
  outcome: Outcome;
  item: wire.JsonObject;
  resolve(summaryKey: string | Promise<string>): void;
}

export interface Lease {
  delivery: Delivery;
  duration: number;
  renewAt: number;
  /** How long the event loop had been busy when the lease began. */
  busyAt: number;
}

export interface StateLocation {
  origin: string;
  agentId: string;
  stateDir?: string;
}

/** Holds an agent's finished events, its inbox position and its consumer names. */
export interface StateStore {
  find(eventId: string): Promise<{ result: unknown } | null>;
  /** Record a finished event, so that it survives a killed process. */
  add(eventId: string, result: unknown): Promise<void>;
  /** Make the recorded events survive a power failure. */
  sync?(): Promise<void>;
  forget(eventId: string): Promise<void>;
  position(): Promise<Position | null>;
  move(position: Position): Promise<void>;
  reset(position: Position): Promise<void>;
  consumer(name?: string): Promise<Reservation>;
  close(): Promise<void>;
}

/** A consumer name that a worker holds until it calls free(). */
export interface Reservation {
  name: string;
  /** The names that earlier processes in this slot had on hosts with other names. They may still hold leases. */
  earlierNames?: string[];
  forgetEarlierNames?(): Promise<void>;
  free(): void | Promise<void>;
}

/** What a handler has returned or thrown. An interruption can bring its own outcome. */
export interface Ending {
  result?: unknown;
  error?: unknown;
  outcome?: Outcome | null;
}

/** Steps of one run that are saved in order, or not at all. */
export interface StepGroup {
  steps: wire.FinishedStep[];
  /** The size of their JSON. */
  bytes: number;
}

/** Where a HandlerRun saves the results of steps. */
export interface StepStore {
  log: Log;
  clock: Clock;
  /** True once the worker has been asked to stop. */
  readonly isStopping?: boolean;
  /** Resolve when a step can start, or when the handler must stop. Any error interrupts the run. */
  prepare(delivery: Delivery): Promise<void>;
  /** Return true once the group is stored, or false if the handler must stop. Throws an ApiError for a refused step. */
  save(delivery: Delivery, group: StepGroup): Promise<boolean>;
  /** Return how long to wait for a step or a branch that may never end. */
  getGraceSeconds(delivery: Delivery): number;
  /** After the handler has ended, wait for `finished`, but not beyond `seconds` or the end of the lease. */
  waitForSteps(delivery: Delivery, finished: Promise<unknown>, seconds: number): Promise<void>;
  /** A test has no redrive. It can give answers without their steps, so its calls cannot wait for them to be read. */
  readonly isTest?: boolean;
  /** A test that gives no steps at all can also give answers that its handler never reaches. */
  readonly ignoresAnswers?: boolean;
  /** Called with each question, before its answer is looked up. */
  onQuestion?(question: wire.JsonObject): void;
}

export interface RequestOptions {
  query?: object;
  body?: wire.JsonObject;
  headers?: Record<string, string>;
  signal?: AbortSignal;
  /** The token scope. A scope that ends in "?" is dropped if it is not granted. */
  scope?: string | null;
  /** A field that every successful response has. A captive portal's JSON lacks it. */
  expects?: string;
  /** Expect an event stream, and leave its body unread. */
  stream?: boolean;
  /** After a proxy's 413, test whether the size of the body is the cause. */
  probeOn413?: boolean;
}

export interface HttpRequest extends Pick<RequestOptions, "headers" | "signal" | "stream"> {
  method: string;
  url: string;
  body?: string;
  timeoutSeconds: number;
}

export interface HttpResponse {
  status: number;
  headers: Headers;
  text: string;
  /** Set if an event stream was requested and received. */
  stream: { body: ReadableStream<Uint8Array>; controller: AbortController } | null;
  /** The times are in seconds on the client's clock. */
  sentAt: number;
  receivedAt: number;
}

export interface Token {
  value: string;
  scopes: string[];
  issuer?: string;
  /** Only an agent's token has a key. */
  signingKey: { keyId: string; sign(bytes: BufferSource): Promise<ArrayBuffer> } | null;
  refreshAt: number;
}
