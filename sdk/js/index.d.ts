export type { AgentOptions, Delivery, Handler } from "./types/agent.js";
export { Ack, Agent, AttemptFailed, currentDelivery, Outage, Reject, Release, Turn } from "./types/agent.js";
export type { ClientOptions, Publication, PublishOptions } from "./types/client.js";
export { Client, catchUp, getDeliveryReport, MemoryView, pages, renderUntrusted } from "./types/client.js";
export {
  ApiError,
  AskFailed,
  AskTimedOut,
  ConfigurationError,
  CursorGone,
  InboxFull,
  NotFound,
  RateLimited,
  RestanteError,
  StaleClaim,
  Unreachable,
  VersionConflict,
} from "./types/errors.js";
export type { Event } from "./types/wire.js";
/** The version of this package. */
export const version: string;
/** Parse JSON as the SDK does: an integer beyond Number.MAX_SAFE_INTEGER becomes a BigInt. */
export function parseJson(text: string): any;
/** Return compact JSON. Unlike JSON.stringify, this accepts a BigInt, which any payload may contain. */
export function stringifyJson(value: unknown): string;
