/** The features of the AI SDK that a replay cannot repeat, each with its rewrite. */
import { quote } from "../escape.js";

export const NO_STREAMS = "A stream cannot be saved as a step. In a handler, use generate() or generateText().";

const WAITS_FOR_ASYNC_TOOLS = Symbol.for("vercel.ai.tool.asyncToolExecution");

/**
 * Return why a run with these settings cannot be durable, or null.
 * @param {Record<string, any>} settings
 */
export function findUnsupported({ tools, experimental_sandbox: sandbox, experimental_steering: steering }) {
  if (sandbox) {
    return (
      "A replay skips saved tools, so it would lose their work in a new experimental_sandbox. Create the sandbox in " +
      "a step, and let the tools connect to it by an ID in toolsContext."
    );
  }
  if (steering) {
    return "A replay would lose the messages of experimental_steering. Remove it, and pass new messages to another run.";
  }
  for (const [name, tool] of Object.entries(tools ?? {})) {
    if (tool.experimental_toolCaller?.type === "local") {
      return (
        `The tool ${quote(name)} calls other tools from code, and those calls cannot be saved. Remove it and ` +
        "experimental_toolCallers, so that the model calls the tools directly."
      );
    }
    if (tool[WAITS_FOR_ASYNC_TOOLS]) {
      return (
        `The tool ${quote(name)} lets other tools run in the background, so their results could arrive in another ` +
        "order in a replay. Remove it, and the option async of the other tools."
      );
    }
  }
  return null;
}
