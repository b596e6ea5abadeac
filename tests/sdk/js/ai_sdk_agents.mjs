/** Agents of Vercel's AI SDK with a scripted model, and jobs that replay them. */
import { jsonSchema, stepCountIs, ToolLoopAgent, tool } from "ai";
import { MockLanguageModelV4 } from "ai/test";
import { durable } from "restante-agent/ai-sdk";
import { makeDelivery, runHandler } from "restante-agent/testing";
import { z } from "zod";

export const SEND = ["send", { text: "Hello" }];
export const APPROVAL = "bot:tool:1.1:send";

/**
 * Return an agent whose model makes each list of calls in turn. It then answers with the next of `texts`, or else repeats
 * the prompt and the outputs.
 */
export function build(turns = [], { tools, send: fields, approvals, ...settings } = {}) {
  const state = { prompts: [], requests: [], sent: [], failing: new Set(), texts: [] };
  const doGenerate = async ({ prompt, abortSignal }) => {
    abortSignal?.throwIfAborted();
    const { text } = prompt.find(({ role }) => role === "user").content[0];
    if (state.failing.has(text)) throw new RangeError("The model is down.");
    state.prompts.push(text);
    state.requests.push(JSON.parse(JSON.stringify(prompt)));
    const calls = turns[prompt.filter(({ role }) => role === "assistant").length];
    const outputs = prompt.flatMap(({ role, content }) => (role === "tool" ? content : []));
    const toCall = ([toolName, input, toolCallId], n) => ({
      type: "tool-call",
      toolCallId: toolCallId ?? `call_${n}`,
      toolName,
      input: JSON.stringify(input),
    });
    const echo = [text, ...outputs.map(({ output }) => (output.type === "content" ? "files" : output.value))].join(
      " | ",
    );
    return {
      content: calls?.map(toCall) ?? [{ type: "text", text: state.texts.shift() ?? echo }],
      finishReason: { unified: calls ? "tool-calls" : "stop" },
      usage: { inputTokens: { total: 10 }, outputTokens: { total: 2 } },
      providerMetadata: { gateway: { cost: "0.25" } },
      warnings: [],
    };
  };
  const execute = ({ text }) => state.sent.push(text) && `sent ${text}`;
  const send = tool({ inputSchema: z.object({ text: z.string() }), execute, ...fields });
  const model = new MockLanguageModelV4({ doGenerate });
  state.settings = { model, tools: { send, ...tools }, stopWhen: stepCountIs(9), ...settings };
  state.agent = durable(new ToolLoopAgent({ id: "bot", ...state.settings }), { approvals });
  state.run = async (prompt) =>
    (await state.agent.generate({ prompt: typeof prompt === "string" ? prompt : "Go" })).text;
  return state;
}

/** Gives each run of a handler the steps of the earlier ones. */
export function startJob(handler) {
  const job = { steps: {}, answers: {} };
  job.run = () => {
    job.delivery = makeDelivery({}, { steps: job.steps, answers: job.answers });
    return runHandler(handler, job.delivery).finally(() => (job.steps = job.delivery.event.steps));
  };
  return job;
}

export const makeTool = (execute) => tool({ inputSchema: jsonSchema({ type: "object" }), execute });
