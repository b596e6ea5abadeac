/** Gives one run of the AI SDK a model and tools whose calls are steps. */
import { refuse } from "../agent_runs.js";
import { isObject, parseObject } from "../encoding.js";
import { quote } from "../escape.js";
import { isSameJson, stringifyJson, toPlainJson } from "../json.js";
import { describeInput, hash } from "../run_inputs.js";
import {
  listConversationIds,
  packResult,
  readHistory,
  restoreUrls,
  toDefaultModelOutput,
  toJson,
  unpackResult,
} from "./saved_values.js";
import { findUnsupported, NO_STREAMS } from "./unsupported.js";

/**
 * @import { AgentRun } from "../agent_runs.js"
 * @import { Input } from "../run_inputs.js"
 */

export class Adapter {
  #run;
  /** The `options` of an agent's call. */
  #callOptions;
  /** The settings of the run, as the application has given them. */
  #settings;
  /** The present `runtimeContext` and `toolsContext`. */
  #context;
  /** @type {Input} The input at the start of the run. */
  #input;
  /** The options of the latest model call. */
  #request;
  #modelError;
  /** The tool calls of the model's latest response. */
  #calls = [];
  /** The IDs of those that need approval. */
  #marked = new Set();
  /** For each of their IDs, what the model reads of the result, and a note about an edit. */
  #results = new Map();

  /**
   * @param {AgentRun} run
   * @param {unknown} [callOptions]
   */
  constructor(run, callOptions) {
    this.#run = run;
    this.#callOptions = callOptions;
  }

  /**
   * Return the result of `generate`, which must pass its settings through `wrapSettings`.
   * @param {() => Promise<any>} generate
   */
  async watch(generate) {
    let result;
    try {
      result = await generate();
    } catch (error) {
      // A timeout between two calls must end a replay too, so it becomes the failure of the next call.
      if (!this.#request?.abortSignal?.aborted || error === this.#modelError) throw error;
      await this.#run.callModel(this.#input, () => Promise.reject(error));
      throw error;
    }
    if (!this.#run.turn) {
      throw this.#refuse("No call was saved, because durable() works only for a ToolLoopAgent or generateText.");
    }
    // The AI SDK throws this error only when the handler reads the output.
    if (this.#settings.output && !hasOutput(result)) this.#run.holder.hasFailed = true;
    return result;
  }

  wrapSettings(settings) {
    const { tools, toolApproval } = settings;
    const problem = findUnsupported(settings);
    if (problem) throw this.#refuse(problem);
    this.#settings = settings;
    this.#setContext(settings);
    const repair = settings.repairToolCall ?? settings.experimental_repairToolCall;
    const repairToolCall = repair && ((given) => this.#repairCall(repair, given));
    return {
      ...settings,
      repairToolCall,
      experimental_repairToolCall: repairToolCall,
      tools: tools && mapValues(tools, (tool, name) => this.#wrapTool(tool, name)),
      toolApproval: this.#wrapApproval(toolApproval),
      prepareStep: (step) => this.#prepareStep(step),
    };
  }

  #refuse(reason) {
    return refuse(this.#run.delivery, reason);
  }

  #setContext({ runtimeContext = {}, toolsContext = {} }) {
    this.#context = { runtimeContext, toolsContext };
    const ofTools = Object.entries(toolsContext ?? {}).map(([name, context]) => [`toolsContext.${name}`, context]);
    this.#run.contexts = { ...Object.fromEntries(ofTools), runtimeContext, options: this.#callOptions };
  }

  async #prepareStep(step) {
    this.#run.throwOutcome();
    this.#input ??= await this.#describeInput(step.messages);
    const prepared = (await this.#settings.prepareStep?.(step)) ?? {};
    const problem = findUnsupported(prepared);
    if (problem) throw this.#refuse(problem);
    this.#setContext(mapValues(this.#context, (_, name) => prepared[name] ?? step[name]));
    // A hook that replaces the messages, for example with a summary, gives this call another input.
    const replaced = prepared.messages && { prompt: await hash([this.#input.prompt, readHistory(prepared.messages)]) };
    return { ...prepared, model: this.#wrapModel(prepared.model ?? step.model, { ...this.#input, ...replaced }) };
  }

  #describeInput(messages) {
    const { instructions, system, providerOptions } = this.#settings;
    return describeInput(this.#run.delivery, {
      prompt: [readHistory(messages), listConversationIds(providerOptions)],
      instructions: toJson([instructions ?? system, messages.filter(({ role }) => role === "system")]),
      contexts: this.#run.contexts,
    });
  }

  #wrapModel(model, input) {
    if (typeof model === "string") {
      throw this.#refuse("prepareStep returned a model's name. Return a model, such as gateway(name).");
    }
    const { specificationVersion, provider, modelId, supportedUrls } = model;
    const doGenerate = (request) => this.#callModel(model, request, input);
    const doStream = () => Promise.reject(this.#refuse(NO_STREAMS));
    return { specificationVersion, provider, modelId, supportedUrls, doGenerate, doStream };
  }

  async #callModel(model, request, input) {
    const run = this.#run;
    const call = async () => {
      const abortSignal = AbortSignal.any([run.delivery.signal, request.abortSignal].filter(Boolean));
      const { request: _, response, ...result } = await model.doGenerate({ ...request, abortSignal });
      const { inputTokens, outputTokens } = result.usage;
      run.report(count(inputTokens), count(outputTokens), Number(result.providerMetadata?.gateway?.cost));
      return toJson({ ...result, response: { id: response?.id, modelId: response?.modelId } });
    };
    this.#request = request;
    const saved = await run.callModel(input, call).catch((error) => {
      this.#modelError = error;
      throw error;
    });
    if (saved.content.some(({ type }) => type === "tool-approval-request")) {
      run.holder.hasFailed = true; // After the rewrite, a redrive needs a new response.
      throw this.#refuse(
        "The provider asks for the approval of a tool that it runs itself, and no person can be asked about that. " +
          "Connect to the MCP server with createMCPClient(), and mark its tools in toolApproval.",
      );
    }
    this.#calls = saved.content.filter(({ type }) => type === "tool-call");
    for (const [index, toolCall] of this.#calls.entries()) {
      // Some providers repeat an ID, which would give two calls one place.
      if (this.#findCall(toolCall.toolCallId) < index) toolCall.toolCallId += `_${index}`;
      await run.checkChanges(run.locateTool(index + 1, toolCall.toolName)); // No sibling may start with an old value.
    }
    this.#marked.clear();
    this.#results.clear();
    return { ...saved, content: restoreUrls(saved.content) };
  }

  #findCall(toolCallId) {
    return this.#calls.findIndex((other) => other.toolCallId === toolCallId);
  }

  /** A call that the history has approved comes before the first response, so its place has its ID. */
  #locate(toolName, toolCallId) {
    return this.#run.locateTool(this.#findCall(toolCallId) + 1 || toolCallId, toolName);
  }

  /** A repair often asks a model, so it is a step too. */
  async #repairCall(repair, given) {
    const index = this.#findCall(given.toolCall.toolCallId);
    const place = `${this.#run.locateTool(index + 1, given.toolCall.toolName)}:repair`;
    const repaired = await this.#run.call(place, async () => toJson(await repair(given)));
    if (repaired) this.#calls[index] = repaired;
    return repaired;
  }

  /** The AI SDK still decides which calls need approval. Instead of ending the run, they ask in `execute`. */
  #wrapApproval(rules) {
    const apply = async (status, toolName, toolCallId) => {
      const [type, place] = [status?.type ?? status, this.#locate(toolName, toolCallId)];
      const isDenied = type === "denied" && !(await this.#run.isSettled(place));
      if (isDenied || (await this.#run.isSaved(`${place}:denied`))) return this.#run.deny(place, status);
      if (type === "user-approval") await this.#mark(toolName, toolCallId);
      return ["denied", "user-approval"].includes(type) ? "not-applicable" : status;
    };
    if (typeof rules === "function") {
      return async (given) => apply(await rules(given), given.toolCall.toolName, given.toolCall.toolCallId);
    }
    const wrapRule = (rule, name) => async (input, call) =>
      apply(await evaluate(rule, input, call), name, call.toolCallId);
    return rules && mapValues(rules, (rule, name) => rule && wrapRule(rule, name));
  }

  async #mark(toolName, toolCallId) {
    if (!this.#settings.tools[toolName]?.execute) {
      throw this.#refuse(
        `The tool ${quote(toolName)} needs approval, but has no execute function to run afterwards. Give it one, or ` +
          "remove the mark and call delivery.ask() after the run.",
      );
    }
    if (!(await this.#run.isSettled(this.#locate(toolName, toolCallId)))) this.#marked.add(toolCallId);
  }

  #wrapTool(tool, name) {
    const needsApproval = async (input, call) => {
      if (await evaluate(tool.needsApproval, input, call)) await this.#mark(name, call.toolCallId);
      return false;
    };
    if (!tool.execute) return tool.needsApproval ? { ...tool, needsApproval } : tool;
    const toModelOutput = async (result) => {
      const { modelOutput, note } = this.#results.get(result.toolCallId) ?? {};
      const output = modelOutput ?? (await tool.toModelOutput?.(result)) ?? toDefaultModelOutput(result.output);
      return note ? addNote(note, output) : output;
    };
    return { ...tool, needsApproval, toModelOutput, execute: (input, call) => this.#callTool(tool, name, input, call) };
  }

  async #callTool(tool, name, input, call) {
    const { toolCallId } = call;
    const place = this.#locate(name, toolCallId);
    let [approved, note] = [input, ""];
    if (this.#marked.has(toolCallId) || (await this.#run.wasAsked(place))) {
      // Unlike `input`, the model's own text has no defaults that could differ between runs.
      const isRefined = this.#settings.experimental_refineToolInput?.[name];
      const ownText = isRefined ? null : parseObject(this.#calls[this.#findCall(toolCallId)]?.input);
      const proposal = ownText ?? toJson(input);
      const value = await this.#run.askForApproval(place, name, proposal, this.#context);
      if (!isSameJson(value, proposal)) {
        approved = await validate(tool.inputSchema, toPlainJson(value));
        // A provider that stores the conversation keeps the original call.
        const isShown = replaceFields(input, approved) && !listConversationIds(this.#request?.providerOptions).length;
        if (!isShown) note = `A person has edited this call. Its arguments were: ${stringifyJson(value)}`;
      }
    }
    try {
      const saved = await this.#run.callTool(place, name, () => this.#execute(tool, approved, call));
      const { output, modelOutput } = unpackResult(saved);
      this.#results.set(toolCallId, { modelOutput, note });
      return output;
    } catch (error) {
      if (!note) throw error;
      throw new Error(`${note}\n${error instanceof Error ? error : stringifyJson(error)}`, { cause: error });
    }
  }

  /** Return the JSON of a tool's result. */
  async #execute(tool, input, call) {
    let output;
    try {
      output = await readLast(tool.execute(input, call));
    } catch (error) {
      // A replay is not aborted, and would pass the error to the model. A tool's own timeout does not end the run.
      throw this.#request?.abortSignal?.aborted ? Object.assign(Object(error), { endsRun: true }) : error;
    }
    try {
      return packResult(output, await tool.toModelOutput?.({ toolCallId: call.toolCallId, input, output }));
    } catch {
      return toJson(output); // The tool has run. The AI SDK calls toModelOutput again, and its error then ends the run.
    }
  }
}

const mapValues = (object, change) =>
  Object.fromEntries(Object.entries(object).map(([name, value]) => [name, change(value, name)]));
const evaluate = (rule, ...given) => (typeof rule === "function" ? rule(...given) : rule);
const count = (tokens) => tokens?.total ?? (typeof tokens === "number" ? tokens : 0);

function hasOutput(result) {
  try {
    return result.output !== undefined;
  } catch {
    return false;
  }
}

/** Put edited arguments into the call that the run's history and result have. Return whether that is possible. */
function replaceFields(input, edited) {
  if (!isObject(input) || !isObject(edited) || Object.isSealed(input)) return false;
  for (const key of Object.keys(input)) delete input[key];
  Object.defineProperties(input, Object.getOwnPropertyDescriptors({ ...edited }));
  return true;
}

/** Return what the model reads of a result, after a note. */
function addNote(note, output) {
  if (output.type === "content") return { ...output, value: [{ type: "text", text: note }, ...output.value] };
  const text = typeof output.value === "string" ? output.value : JSON.stringify(output.value ?? output.reason);
  return { ...output, type: output.type.startsWith("error") ? "error-text" : "text", value: `${note}\n${text}` };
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
