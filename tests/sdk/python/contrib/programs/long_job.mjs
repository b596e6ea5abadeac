/** The agent of test_long_job.py for Vercel's AI SDK. */
import { openai } from "@ai-sdk/openai";
import { stepCountIs, ToolLoopAgent, tool } from "ai";
import { Agent, Client, currentDelivery, renderUntrusted } from "restante-agent";
import { durable } from "restante-agent/ai-sdk";
import { z } from "zod";

async function call(name, input) {
  const body = JSON.stringify({ tool: name, ...input });
  const { output } = await (await fetch(`${process.env.TOOLS_URL}/tool`, { method: "POST", body })).json();
  if (output.startsWith("failed")) throw new Error(output);
  return output;
}

async function research(input) {
  const { value } = await currentDelivery().ask("research", process.env.RESEARCHER, { text: input.key });
  return `${await call("research", input)} ${value}`;
}

const inputSchema = z.object({ key: z.string() });
const assistant = durable(
  new ToolLoopAgent({
    id: "agent",
    model: openai("scripted"),
    providerOptions: { openai: { store: false } },
    stopWhen: stepCountIs(40),
    tools: {
      look_up: tool({ inputSchema, execute: (input) => call("look_up", input) }),
      research: tool({ inputSchema, execute: research }),
      refund: tool({
        inputSchema: inputSchema.extend({ amount: z.number() }),
        execute: (input) => call("refund", input),
      }),
      delete_account: tool({ inputSchema, needsApproval: true, execute: (input) => call("delete_account", input) }),
    },
    toolApproval: { refund: "user-approval" },
  }),
);

const handle = async ({ event }) => (await assistant.generate({ prompt: renderUntrusted(event) })).text;
await new Agent(new Client(), handle).run();
