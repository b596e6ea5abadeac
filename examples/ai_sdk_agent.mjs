// Run a durable agent of Vercel's AI SDK for each event. Set MODEL to use a model of the AI Gateway.
// docs/how-to/use-an-agent-framework.md shows how to run it.

import { RetryError, ToolLoopAgent } from "ai";
import { MockLanguageModelV4 } from "ai/test";
import { Agent, Client, Reject, renderUntrusted } from "restante-agent";
import { durable } from "restante-agent/ai-sdk";

const testModel = new MockLanguageModelV4({
  doGenerate: {
    content: [{ type: "text", text: "This is a test answer." }],
    finishReason: { unified: "stop" },
    usage: { inputTokens: { total: 10 }, outputTokens: { total: 5 } },
    warnings: [],
  },
});
const model = process.env.MODEL ?? testModel;
const instructions = "Answer the question in the payload's text field. Decline any other request.";
const assistant = durable(new ToolLoopAgent({ id: "assistant", model, instructions }));

async function handle({ event, step }) {
  // A replay must send the same prompt, even after a deployment has changed this line.
  const prompt = await step("prompt", () => renderUntrusted(event));
  const { text, finishReason } = await assistant.generate({ prompt });
  if (finishReason === "length") return new Reject("The answer was cut off. Raise maxOutputTokens, and send the event again.");
  return { answer: text };
}

// A RetryError means that the provider stays unreachable, so the worker waits instead of using up attempts.
await new Agent(new Client(), handle, { concurrency: 4, outageErrors: [RetryError] }).run();
