/** The entry point of restante-agent/webhook for Node. */
import "./node.js";

export * from "./webhook.js";
