/** Runs the handler of a program with Vercel's AI SDK, as interpreter.py does in Python. */
import { createAnthropic } from "@ai-sdk/anthropic";
import { createOpenAI } from "@ai-sdk/openai";
import { generateText, Output, stepCountIs, ToolLoopAgent, tool } from "ai";
import { renderUntrusted } from "restante-agent";
import { durable } from "restante-agent/ai-sdk";
import { z } from "zod";

const CUSTOMERS = ["customer-a", "customer-b"];
const IMAGE = new Uint8Array([137, 80, 78, 71, 13, 10, 26, 10, 255, 0, 1, 2]);
const REPLY = "Ask the customer first.";
const ARGUMENTS = z.object({ key: z.string(), amount: z.number(), mark: z.string() });
const EFFECTS = {
  assign: (context, key) => (context.account = key),
  append: (context, key) => context.notes.push(key),
  "new key": (context, key) => (context.extras.coupon = key),
  cache: (context, key) => (context._cache[key] = true),
  client: (context) => (context.client.requests += 1),
};

/** A connection, whose state is no part of the context. */
class Client {
  requests = 0;
  close() {}
}

const buildCase = (customer) => ({
  customer,
  account: "default",
  notes: [],
  extras: {},
  client: new Client(),
  _cache: {},
});

export class Interpreter {
  constructor({ program, url, number, is_plain: isPlain }, delivery, world) {
    Object.assign(this, { program, number, isPlain, delivery, world });
    const recordAndFetch = (...given) => {
      world.record("request", "");
      return fetch(...given);
    };
    const options = { baseURL: url, apiKey: "unused", fetch: recordAndFetch };
    this.model =
      program.provider === "anthropic" ? createAnthropic(options)("claude-sonnet-5-5") : createOpenAI(options)("gpt-5");
  }

  async handle() {
    const results = [];
    for (const [number, statement] of this.program.handler.entries()) {
      const result = await this[statement.kind](statement, ...statement.runs);
      if (statement.then === "ask") {
        const { decision } = await this.delivery.ask(`review-${number}`, "approvals", {
          text: "OK?",
          proposal: result,
        });
        if (decision !== "accept") break;
      }
      const name = `send-${number}`;
      if (statement.then === "send") await this.delivery.step(name, () => this.world.record("sent", name, result));
      results.push(result);
    }
    return results;
  }

  start(run, customer, history = []) {
    let text = `Help ${run.names_customer ? customer : "them"}. [script ${run.script}]`;
    if (run.is_untrusted) text += `\n${renderUntrusted(this.delivery.event)}`;
    const file = { type: "file", mediaType: "image/png", data: IMAGE };
    const message = { role: "user", content: run.has_file ? [{ type: "text", text }, file] : text };
    return this.runAgent(run.agent, [...history, message], buildCase(customer));
  }

  run(_, run, customer = CUSTOMERS[0]) {
    const work = async () => (await this.start(run, customer)).result;
    return run.in_step ? this.delivery.step(`run-${run.script}-${customer}`, work) : work();
  }

  async conversation(_, first, second) {
    const { result, history } = await this.start(first, CUSTOMERS[0]);
    return [result, (await this.start(second, CUSTOMERS[0], history)).result];
  }

  parallel(statement, ...runs) {
    return Promise.all(runs.map((run) => this.run(statement, run)));
  }

  async each(statement, run) {
    const { guard, changes_in_run: changesInRun } = statement;
    const readList = () => (this.number >= changesInRun && guard !== "fixed list" ? CUSTOMERS.toReversed() : CUSTOMERS);
    const customers = guard === "list in step" ? await this.delivery.step(`list-${run.script}`, readList) : readList();
    const results = {};
    for (const customer of customers) results[customer] = await this.run(statement, run, customer);
    return results;
  }

  async catch(statement, run) {
    try {
      return await this.run(statement, run);
    } catch (error) {
      const question = { text: `Go on after ${error.name}?` };
      const { decision } = await this.delivery.ask(`failed-${run.script}`, "approvals", question);
      return decision === "accept" ? question : null;
    }
  }

  buildTool(spec) {
    if (spec.agent) {
      const execute = async ({ input }, { context }) =>
        (await this.runAgent(spec.agent, [{ role: "user", content: input }], context)).result;
      return tool({ inputSchema: z.object({ input: z.string() }), execute });
    }
    const toFile = ({ output }) => ({
      type: "content",
      value: [{ type: "file", mediaType: "image/png", data: { type: "data", data: output } }],
    });
    return tool({
      inputSchema: ARGUMENTS,
      needsApproval: spec.approval === "always" || (spec.approval === "if large" && (({ amount }) => amount > 100)),
      toModelOutput: spec.result === "file" ? toFile : undefined,
      execute: async (input, { context }) => {
        for (let tick = 0; tick < spec.ticks; tick += 1) await new Promise(setImmediate);
        return this.useTool(spec, context, input);
      },
    });
  }

  useTool(spec, context, { key, amount, mark }) {
    const { customer, account, notes, extras } = context;
    this.world.record("tool", key, [spec.name, amount, mark, customer, account, notes, extras]);
    EFFECTS[spec.effect]?.(context, key);
    if (spec.result === "error") throw new RangeError(`No ${key}.`);
    if (spec.result === "other error") throw { code: "missing", key };
    const results = {
      data: { zone: "Zürich", amount, lines: [1.5, null, [key, true]], missing: undefined },
      typed: { key, day: new Date("2027-01-09") },
      number: { nanoseconds: 1.8e18 },
      file: { 0: Buffer.from(IMAGE).toString("base64"), 5: IMAGE, 50: IMAGE.buffer }[spec.ticks],
    };
    return results[spec.result] ?? `Did ${key} with ${amount} on ${account} of ${customer}.`;
  }

  /** Return a function that gets the messages, and returns the AI SDK's result. */
  buildAgent(name, context) {
    const spec = this.program.agents[name];
    const settings = {
      model: this.model,
      maxRetries: 0,
      stopWhen: stepCountIs(20),
      instructions: `You are ${name}. You serve ${context.customer}.`,
      output: spec.is_typed ? Output.object({ schema: z.object({ text: z.string() }) }) : undefined,
      tools: Object.fromEntries(spec.tools.map((item) => [item.name, this.buildTool(item)])),
      toolsContext: Object.fromEntries(spec.tools.map((item) => [item.name, context])),
    };
    const describe = (toolName, _, { toolsContext }) => ({
      to: "refunds",
      text: `Run ${toolName} for ${toolsContext[toolName].customer}?`,
    });
    const options = { name, approvals: this.program.describes_approvals ? describe : "approvals" };
    const adapt = (target) => (this.isPlain ? target : durable(target, options));
    if (spec.is_function) return (messages) => adapt(generateText)({ ...settings, messages });
    return (messages) => adapt(new ToolLoopAgent(settings)).generate({ messages });
  }

  async runAgent(name, messages, context) {
    const generate = this.buildAgent(name, context);
    const history = [...messages];
    const usage = { inputTokens: 0, outputTokens: 0 };
    for (;;) {
      const result = await generate([...history]);
      history.push(...result.responseMessages);
      for (const key of Object.keys(usage)) usage[key] += result.usage[key];
      const requests = this.isPlain ? result.content.filter(({ type }) => type === "tool-approval-request") : [];
      if (!requests.length) return { result: { output: result.output, usage }, history };
      history.push({ role: "tool", content: requests.map((request) => this.decide(request)) });
    }
  }

  decide({ approvalId, toolCall }) {
    this.world.record("asked", toolCall.input.key);
    const approved = ["accept", "edit"].includes(this.program.decisions[toolCall.input.key]);
    return { type: "tool-approval-response", approvalId, approved, reason: approved ? undefined : REPLY };
  }
}
