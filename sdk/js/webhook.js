/** The entry point of restante-agent/webhook for edge runtimes and browsers. */
export { NotGenuine, Receiver } from "./lib/webhook.js";
