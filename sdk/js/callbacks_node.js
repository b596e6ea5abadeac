/** The entry point of restante-agent/callbacks for Node. */
import "./node.js";

export * from "./callbacks.js";
