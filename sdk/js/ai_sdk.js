/** The entry point of restante-agent/ai-sdk, for Vercel's AI SDK. ai_sdk.d.ts documents it. */
import { refuse, startRun } from "./lib/agent_runs.js";
import { parseObject } from "./lib/encoding.js";
import { ConfigurationError } from "./lib/errors.js";
import { isSameJson, stringifyJson } from "./lib/json.js";
import { checkNames } from "./lib/options.js";
import { platform } from "./lib/platform.js";

/** @import { AgentRun } from "./lib/agent_runs.js" */

const NO_STREAMS = "A stream cannot be saved as a step. In a handler, use generate() or generateText().";

export function durable(target, options = {}) {
  if (!platform.stepContext) throw new ConfigurationError("durable() needs a runtime with AsyncLocalStorage.");
  if (typeof target !== "function" && !target?.settings) {
    throw new ConfigurationError("Pass a ToolLoopAgent or the function generateText to durable().");
  }
  if (target.name === "streamText") throw new ConfigurationError(NO_STREAMS);
  const { name = target.id ?? "agent", approvals = "approvals" } = checkNames(
    "durable()",
    ["name", "approvals"],
    options,
  );
  const wrap = (plain, adapted) => (call) => {
    const delivery = platform.handlerContext.getStore();
    return delivery ? startRun(delivery, { name, approvals }, (run) => adapted(call, new Adapter(run))) : plain(call);
  };
  if (typeof target === "function") return wrap(target, (call, adapter) => target(adapter.wrapSettings(call)));

  const { settings, constructor: Agent } = target;
  const generate = (call, adapter) => {
    const prepareCall = async (given) => adapter.wrapSettings((await settings.prepareCall?.(given)) ?? given);
    return new Agent({ ...settings, prepareCall }).generate(call);
  };
  return Object.assign(new Agent(settings), {
    generate: wrap((call) => target.generate(call), generate),
    stream: wrap(
      (call) => target.stream(call),
      (_, { run }) => Promise.reject(refuse(run.delivery, NO_STREAMS)),
    ),
  });
}

/** Gives one run a model and tools whose calls are steps. */
class Adapter {
  /** The tool calls of the model's latest response. */
  #calls = [];
  /** The IDs of those that need approval. */
  #marked = new Set();
  /** The arguments that a person has edited, by the call that the model made. */
  #edits = new Map();
  /** What the model reads of a result, by its call, if the tool has `toModelOutput`. */
  #modelOutputs = new Map();
  #refinements;

  /** @param {AgentRun} run */
  constructor(run) {
    this.run = run;
  }

  wrapSettings({ tools = {}, toolApproval, prepareStep, ...settings }) {
    const wrapped = mapValues(tools, (tool, name) => (tool.execute ? this.#wrapTool(tool, name) : tool));
    const repair = settings.repairToolCall ?? settings.experimental_repairToolCall;
    this.#refinements = settings.experimental_refineToolInput;
    return {
      ...settings,
      repairToolCall: repair && ((given) => this.#repairCall(repair, given)),
      tools: wrapped,
      toolApproval: this.#wrapApproval(toolApproval, tools),
      prepareStep: async (step) => {
        const prepared = await prepareStep?.(step);
        return { ...prepared, model: this.#wrapModel(prepared?.model ?? step.model) };
      },
    };
  }

  #wrapModel(model) {
    if (typeof model === "string") {
      throw refuse(this.run.delivery, "prepareStep returned a model's name. Return a model, such as gateway(name).");
    }
    const { specificationVersion, provider, modelId, supportedUrls } = model;
    const doGenerate = (call) => this.#callModel(model, call);
    const doStream = () => Promise.reject(refuse(this.run.delivery, NO_STREAMS));
    return { specificationVersion, provider, modelId, supportedUrls, doGenerate, doStream };
  }

  async #callModel(model, call) {
    const saved = await this.run.callModel(async () => {
      const prompt = call.prompt.map((message) => this.#applyEdits(message));
      const abortSignal = AbortSignal.any([this.run.delivery.signal, call.abortSignal].filter(Boolean));
      const { request, response, ...result } = await model.doGenerate({ ...call, prompt, abortSignal });
      const { inputTokens, outputTokens } = result.usage;
      this.run.report(count(inputTokens), count(outputTokens), Number(result.providerMetadata?.gateway?.cost));
      return toJson({ ...result, response: { id: response?.id, modelId: response?.modelId } });
    });
    this.#calls = saved.content.filter(({ type }) => type === "tool-call");
    // Some providers repeat an ID, which would give two calls one place.
    for (const [index, toolCall] of this.#calls.entries()) {
      if (this.#findCall(toolCall.toolCallId) < index) toolCall.toolCallId += `_${index}`;
    }
    this.#marked.clear();
    return saved;
  }

  #findCall(toolCallId) {
    return this.#calls.findIndex((other) => other.toolCallId === toolCallId);
  }

  /** A repair often asks a model, so it is a step too. */
  async #repairCall(repair, given) {
    const index = this.#findCall(given.toolCall.toolCallId);
    const place = `${this.run.locateTool(index + 1, given.toolCall.toolName)}:repair`;
    const repaired = await this.run.call(place, async () => toJson(await repair(given)));
    if (repaired) this.#calls[index] = repaired;
    return repaired;
  }

  /** Show the model the calls that were made, so that it does not report its own proposal. */
  #applyEdits(message) {
    if (message.role !== "assistant" || !this.#edits.size) return message;
    const apply = (part) => (this.#edits.has(toKey(part)) ? { ...part, input: this.#edits.get(toKey(part)) } : part);
    return { ...message, content: message.content.map(apply) };
  }

  /** The AI SDK still decides which calls need approval. Instead of ending the run, they ask in `execute`. */
  #wrapApproval(rules, tools) {
    const apply = async (status, toolName, toolCallId) => {
      if ((status?.type ?? status) !== "user-approval" || !tools[toolName]?.execute) return status;
      this.#marked.add(toolCallId);
      return "not-applicable";
    };
    if (typeof rules === "function") {
      return async (given) => apply(await rules(given), given.toolCall.toolName, given.toolCall.toolCallId);
    }
    const wrapRule = (rule, name) => async (input, call) =>
      apply(await evaluate(rule, input, call), name, call.toolCallId);
    return rules && mapValues(rules, (rule, name) => rule && wrapRule(rule, name));
  }

  #wrapTool(tool, name) {
    const needsApproval = async (input, call) => {
      if (await evaluate(tool.needsApproval, input, call)) this.#marked.add(call.toolCallId);
      return false;
    };
    const toModelOutput =
      tool.toModelOutput && ((result) => this.#modelOutputs.get(toKey(result)) ?? tool.toModelOutput(result));
    return { ...tool, needsApproval, toModelOutput, execute: (input, call) => this.#callTool(tool, name, input, call) };
  }

  async #callTool(tool, name, input, call) {
    const { toolCallId } = call;
    const index = this.#findCall(toolCallId);
    const place = this.run.locateTool(index < 0 ? toolCallId : index + 1, name);
    const key = toKey({ toolCallId, input });
    let approved = input;
    if (this.#marked.has(toolCallId) || (await this.run.wasAsked(place))) {
      // Unlike `input`, the model's own text has no defaults that could differ between runs.
      const ownText = this.#refinements?.[name] ? null : parseObject(this.#calls[index]?.input);
      const proposal = ownText ?? toJson(input);
      const value = await this.run.askForApproval(place, name, proposal);
      if (!isSameJson(value, proposal)) {
        approved = await validate(tool.inputSchema, value);
        this.#edits.set(key, value);
      }
    }
    const execute = async () => {
      const output = await readLast(tool.execute(approved, call));
      if (!tool.toModelOutput) return toJson(output);
      return toJson({ output, modelOutput: await tool.toModelOutput({ toolCallId, input: approved, output }) });
    };
    // A replay is not aborted, and would pass the error to the model.
    const markAbort = (error) => (call.abortSignal?.aborted ? Object.assign(Object(error), { endsRun: true }) : error);
    const saved = await this.run.call(place, () => execute().catch((error) => Promise.reject(markAbort(error))));
    if (!tool.toModelOutput) return saved;
    this.#modelOutputs.set(key, saved.modelOutput);
    return saved.output;
  }
}

const mapValues = (object, change) =>
  Object.fromEntries(Object.entries(object).map(([name, value]) => [name, change(value, name)]));
const evaluate = (rule, ...given) => (typeof rule === "function" ? rule(...given) : rule);
const count = (tokens) => tokens?.total ?? (typeof tokens === "number" ? tokens : 0);
const toKey = ({ toolCallId, input }) => stringifyJson([toolCallId ?? null, toJson(input)]);

/** Return a value as the model gets it. The AI SDK accepts a file's bytes as base64. */
const toJson = (value) => JSON.parse(JSON.stringify(value, encodeItem) ?? "null");

/**
 * A Buffer has already been converted by its `toJSON`, so this reads the original from its parent.
 * @this {Record<string, any>}
 */
function encodeItem(key, item) {
  if (this[key] instanceof Uint8Array) return btoa(Array.from(this[key], (byte) => String.fromCharCode(byte)).join(""));
  return typeof item === "bigint" ? String(item) : item;
}

/** Return a tool's result, which is the last value of a generator. */
async function readLast(returned) {
  if (!returned?.[Symbol.asyncIterator]) return returned;
  let last;
  for await (last of returned);
  return last;
}

/** Return approved arguments as the tool expects them. Throws if they do not fit its schema. */
async function validate(schema, value) {
  const checked = await (schema["~standard"] ?? evaluate(schema)).validate?.(value);
  const problem = checked?.issues ?? checked?.error?.message;
  if (!problem) return checked?.value ?? value;
  throw new Error(`The tool did not run, because the edited arguments are invalid: ${JSON.stringify(problem)}`);
}
