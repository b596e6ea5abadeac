/** The package's entry point for browsers. Node loads node.js, which re-exports this file. */
export { Agent } from "./lib/agent.js";
export { getDeliveryReport } from "./lib/ask.js";
export { Client } from "./lib/client.js";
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
} from "./lib/errors.js";
export { currentDelivery } from "./lib/job/handler_run.js";
export { Ack, AttemptFailed, Outage, Reject, Release, Turn } from "./lib/job/outcomes.js";
export { parseJson, stringifyJson } from "./lib/json.js";
export { version } from "./lib/platform.js";
export { catchUp, MemoryView, pages } from "./lib/sync.js";
export { renderUntrusted } from "./lib/untrusted.js";
