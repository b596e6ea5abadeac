/** The entry point of restante-agent/webhook for edge runtimes and browsers. */
export { VerificationError, Receiver } from "./lib/webhook.js";
