/** The entry point of restante-agent/callbacks for edge runtimes and browsers. */
export { Receiver } from "./lib/receiver.js";
export { VerificationError, Verifier } from "./lib/verifier.js";
