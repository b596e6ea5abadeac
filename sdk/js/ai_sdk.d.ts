import type { PublishOptions } from "./types/client.js";

/** The question that asks for a tool's approval. Its proposal is always the tool's input. */
export interface ApprovalQuestion extends Omit<PublishOptions, "orderingKey" | "idempotencyKey" | "report"> {
  /** The question inbox. Default: `"approvals"`. */
  to?: string;
  /** What the person reads. By default, it names only the tool. */
  text?: string;
}

export interface DurableOptions {
  /**
   * The start of the steps' names. Default: the agent's `id`. One of the two is required. Each agent needs its own
   * name, which must not change while its jobs wait.
   */
  name?: string;
  /**
   * The question inbox for tools that need approval, or a function that describes each question. Its result is saved as
   * a step, and its error ends the run. Default: `"approvals"`.
   * @example
   * approvals: (toolName, input, { runtimeContext }) => ({ text: `Refund ${runtimeContext.customer}?` })
   */
  approvals?:
    | string
    | ((
        toolName: string,
        input: any,
        context: { runtimeContext: any; toolsContext: any },
      ) => ApprovalQuestion | PromiseLike<ApprovalQuestion>);
}

/**
 * Return a `ToolLoopAgent` or a `generateText` function of Vercel's AI SDK that is durable in a handler.
 *
 * It saves each model call and tool call as a step, and asks a person to approve the tools that need approval. If a
 * replay could not repeat the run, the event moves to quarantine with `not_durable`, and the error says what to change.
 * Outside a handler, it works as before.
 *
 * @example
 * const assistant = durable(new ToolLoopAgent({ id: "support", model, tools }));
 * const { text } = await durable(generateText, { name: "writer" })({ model, tools, prompt });
 * @throws {ConfigurationError} If the agent has no name.
 */
export function durable<Target extends ((options: any) => PromiseLike<any>) | { generate(options: any): unknown }>(
  target: Target,
  options?: DurableOptions,
): Target;
