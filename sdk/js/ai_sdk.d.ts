export interface DurableOptions {
  /** The start of the steps' names. Default: the agent's `id`, or `"agent"`. */
  name?: string;
  /** The question inbox for tools that need approval. Default: `"approvals"`. */
  approvals?: string;
}

/**
 * Return a `ToolLoopAgent` or a `generateText` function of Vercel's AI SDK that is durable in a handler.
 *
 * It saves each model call and tool call as a step, and asks a person to approve the tools that need approval.
 * Outside a handler, it works as before.
 *
 * @example
 * const assistant = durable(new ToolLoopAgent({ model, tools }));
 * const { text } = await durable(generateText)({ model, tools, prompt });
 */
export function durable<Target extends ((options: any) => PromiseLike<any>) | { generate(options: any): unknown }>(
  target: Target,
  options?: DurableOptions,
): Target;
