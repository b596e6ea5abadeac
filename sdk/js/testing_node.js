/** The entry point of restante-agent/testing for Node. */
import "./node.js";

export * from "./testing.js";
