/** The package's entry point for browsers. Node loads node.js, which re-exports this file. */
export { Agent } from "./lib/agent.js";
export { getDeliveryReport } from "./lib/ask.js";
export { Client } from "./lib/client.js";
export * from "./lib/errors.js";
export { Stopped } from "./lib/leases.js";
export { version } from "./lib/platform.js";
export { Ack, Ask, AttemptFailed, Outage, Reject, Release, Turn } from "./lib/settle.js";
export { importKey, generateKeyPair, signingKey } from "./lib/signing.js";
export { MemoryState } from "./lib/state.js";
export { MemoryView, pages } from "./lib/sync.js";
export { DEFAULT_RETRY, NO_RETRY } from "./lib/timing.js";
export { renderUntrusted } from "./lib/untrusted.js";
