/**
 * Names, saves and approves the calls of a framework's agent, as the Python SDK's adapters do.
 *
 * A call is named by its place, such as support:model:3 or support:tool:3.1:send_mail. The name starts with the
 * enclosing step, if there is one, because a replay skips the runs inside a saved step.
 */

import { ask, checkFields } from "./approvals.js";
import { describeChanges, findChanges, listLost, readValues } from "./context_changes.js";
import { hex, sha256, utf8 } from "./encoding.js";
import { Stopped } from "./errors.js";
import { quote } from "./escape.js";
import { describeError, describeShown, rebuildError } from "./job/error_copies.js";
import { MAX_NAME_LENGTH } from "./job/handler_run.js";
import { isFailure, operationOf, Reject } from "./job/outcomes.js";
import { toPlainJson } from "./json.js";
import { findDifference } from "./run_inputs.js";

/**
 * @import { Approvals } from "./approvals.js"
 * @import { Contexts } from "./context_changes.js"
 * @import { CallOptions } from "./job/calls.js"
 * @import { Delivery } from "./job/delivery.js"
 * @import { Input } from "./run_inputs.js"
 *
 * @typedef {{name: string, count: number, isRunning: boolean, failedRuns: string}} Series The runs of one agent in one
 *   step or handler, which follow each other.
 */

const APPROVAL = /:tool:\d+\./;
/** A tool's step, after the name of any enclosing step. A shortened name does not show its agent. */
const TOOL_CALL = /^([^/…]+?)(?:#[\d!]+)?:tool:\d+\.[^/:]+:([^/]+)$/;
const FIRST_RESPONSE = /(#[\d!]+)?:model:1$/;
const MAX_ERROR_LENGTH = 500;

/** For each step or delivery, the series of each agent. */
const allSeries = new WeakMap();

/**
 * Call `work` with the next run of an agent, and return its result.
 * @param {Delivery} delivery
 * @param {{name: string, approvals: Approvals}} options
 * @param {(run: AgentRun) => Promise<unknown>} work
 */
export async function startRun(delivery, { name, approvals }, work) {
  const { handlerRun } = delivery;
  const [step] = handlerRun.calls.listEnclosing();
  const byName = getOrAdd(allSeries, step ?? delivery, new Map());
  const fullName = step ? `${step.name}/${name}` : name;
  const series = getOrAdd(byName, name, { name: fullName, count: 0, isRunning: false, failedRuns: "" });
  if (series.isRunning) {
    throw refuse(
      delivery,
      `Two runs of the agent ${quote(name)} overlap, so a replay could not tell them apart. Put each run in a ` +
        'step of its own, as in delivery.step("mail-" + mail.id, ...), or give the agents different names.',
    );
  }
  series.isRunning = true;
  series.count += 1;
  const run = new AgentRun(delivery, series, approvals);
  try {
    const result = await work(run);
    run.throwOutcome();
    if (!run.holder.hasFailed) await handlerRun.steps.saveHeld(run.holder);
    return result;
  } catch (error) {
    series.failedRuns += `!${series.count}`;
    run.holder.hasFailed ||= !handlerRun.interruption && !(error instanceof Stopped);
    throw error;
  } finally {
    series.isRunning = false;
  }
}

/** Move the event to quarantine, whatever the framework or the handler does. Return the error to throw. */
export function refuse({ handlerRun }, reason) {
  return handlerRun.interrupt(handlerRun.calls.begin("refusal"), new Reject(`not_durable: ${reason}`));
}

const getOrAdd = (map, key, value) => map.get(key) ?? map.set(key, value).get(key);

/** One run of a framework's agent in a handler. */
export class AgentRun {
  /** The number of the model calls that have finished. */
  turn = 0;
  /** @type {Contexts} The adapter keeps these up to date. */
  contexts = {};
  #series;
  #prefix;
  #approvals;
  #hasResult = false;
  #failed = [];
  /** For each running tool, the names of the tools that have run meanwhile. */
  #runningTools = new Map();
  /** An error in a tool's place that must end the run, although the framework would pass it to the model. */
  #outcome = null;

  /**
   * @param {Delivery} delivery
   * @param {Series} series
   * @param {Approvals} approvals
   */
  constructor(delivery, series, approvals) {
    const { steps, calls } = delivery.handlerRun;
    this.delivery = delivery;
    this.holder = steps.held.open(calls.listEnclosing()[0]);
    this.#series = series;
    // If a failed run succeeds in a replay, the handler can start other runs after it.
    this.#prefix = series.count > 1 ? `${series.name}#${series.count}${series.failedRuns}` : series.name;
    this.#approvals = approvals;
  }

  /** Return the place of the tool call at a position in the model's latest response. */
  locateTool(position, toolName) {
    return `tool:${this.turn}.${position}:${toolName}`;
  }

  /**
   * Return the JSON of the next model call. A retry takes the same place.
   * @param {Input} input
   * @param {() => unknown} work
   */
  async callModel(input, work) {
    this.throwOutcome();
    const name = await this.#name(`model:${this.turn + 1}`);
    await this.#checkInput(this.delivery.event.steps?.[name]?.input, input);
    // A framework that has retried a model may not recognize the copies of its errors.
    const options = { isHeld: true, skipsFailures: true };
    const saved = await this.#perform(name, async () => ({ result: await work(), input }), options);
    const result = readResult(saved);
    this.delivery.handlerRun.failures.keep(this.#failed); // The response rests on the errors that the model has seen.
    this.turn += 1;
    return result;
  }

  /** Like `call`, but refuse a change of the context. */
  async callTool(place, toolName, work) {
    const name = await this.#name(place);
    await this.checkChanges(place);
    const isReplay = await this.isSaved(place);
    const isAnswered = await this.#hasNextResponse();
    if (isAnswered && !(await this.isSettled(place))) {
      throw refuse(
        this.delivery,
        `The call ${quote(name)} did not run before the model's next response was saved, but would run now. Restore ` +
          "the tool's old schema and rules and redrive the event, or send the event again from a step.",
      );
    }
    if (!isReplay) await this.#checkRenaming(toolName);
    const { changed, ...saved } = await this.#perform(name, () => this.#watchContext(toolName, work)).finally(() => {
      if (isAnswered) this.delivery.handlerRun.failures.keep([name]); // Even if this run fails before that response.
    });
    if (changed && !isReplay) this.#refuseChanges(name, Object.keys(changed.fields), changed.tools);
    return readResult(saved);
  }

  /** Return the JSON that `work` returns, as a step. */
  async call(place, work) {
    return readResult(await this.#perform(await this.#name(place), async () => ({ result: await work() })));
  }

  /** Refuse a replay that would lose what the tool at a place has changed. */
  async checkChanges(place) {
    const name = await this.#name(place);
    const changed = this.delivery.event.steps?.[name]?.changed;
    if (changed) this.#refuseChanges(name, listLost(changed.fields, this.contexts), changed.tools);
  }

  throwOutcome() {
    if (this.#outcome) throw this.#outcome.error;
  }

  /** Add a new model call to the run report. Call this in its step. */
  report(inputTokens, outputTokens, costUsd) {
    const old = this.delivery.run ?? {};
    this.delivery.run = {
      ...old,
      turns: (old.turns ?? 0) + 1,
      inputTokens: (old.inputTokens ?? 0) + inputTokens,
      outputTokens: (old.outputTokens ?? 0) + outputTokens,
      costUsd: costUsd >= 0 ? (old.costUsd ?? 0) + costUsd : old.costUsd,
    };
  }

  async isSaved(place) {
    return this.delivery.handlerRun.steps.isSaved(await this.#name(place));
  }

  /**
   * Return whether the tool at a place has run, or the model has learned a person's answer. No rule applies to such a
   * call, because a rule that reads a database can decide otherwise once the tool has run.
   */
  async isSettled(place) {
    if ((await this.isSaved(place)) || this.delivery.handlerRun.failures.hasFailed(await this.#name(place)))
      return true;
    return (await this.wasAsked(place)) && this.#hasNextResponse();
  }

  /** Save a rule's refusal of a call, and return it. An answer about that call no longer matters. */
  async deny(place, status) {
    if (await this.wasAsked(place)) this.delivery.handlerRun.unread.markRead([await this.#name(place)]);
    return this.call(`${place}:denied`, () => status);
  }

  #hasNextResponse() {
    return this.isSaved(`model:${this.turn + 1}`);
  }

  /** Return whether a person was asked about a call. That answer counts even if no rule requires it any more. */
  async wasAsked(place) {
    return Object.hasOwn(this.delivery.event.answers ?? {}, await this.#name(place));
  }

  /** Return the arguments with which a person lets a tool run. Otherwise, throw the error to tell the model. */
  async askForApproval(place, toolName, proposal, context) {
    const [name, ownPlace, approvals] = [await this.#name(place), `${place}:question`, this.#approvals];
    const answer = this.delivery.event.answers?.[name];
    // A deployment may have changed `approvals` since the question was asked.
    const asked = answer?.to ? { to: answer.to, text: answer.question?.text } : null;
    let fields = typeof approvals === "string" ? { to: approvals } : null;
    if ((await this.isSaved(ownPlace)) || !(fields || asked)) {
      const describe = /** @type {Function} */ (approvals);
      fields = await this.call(ownPlace, async () => {
        try {
          return checkFields(await describe(toolName, toPlainJson(proposal), context));
        } catch (error) {
          throw Object.assign(Object(error), { endsRun: true }); // It also ends a run whose tool has started this one.
        }
      });
    }
    return ask(this.delivery, { name, toolName, proposal, holder: this.holder }, { ...fields, ...asked });
  }

  /**
   * Return a step: its `result`, and perhaps its `input` or what it `changed`.
   * @param {string} name
   * @param {() => Promise<object>} work
   * @param {CallOptions} [options]
   */
  async #perform(name, work, options = { isErrorShown: true }) {
    const { handlerRun, event } = this.delivery;
    const { unread, calls, steps } = handlerRun;
    const callFunction = async () => {
      // A renamed agent would repeat what it has done.
      const approvals = this.#hasResult ? [] : unread.listUnsaved().filter((question) => APPROVAL.test(question));
      const action = `start the agent run ${quote(this.#prefix)}, whose agent may have been renamed,`;
      await unread.wait(calls.listEnclosing()[0], approvals, action);
      return work();
    };
    if (steps.isSaved(name) && event.answers?.[name]) unread.markRead([name]); // Its rule may no longer ask for approval.
    try {
      const saved = await handlerRun.step(name, callFunction, { ...options, holder: this.holder });
      this.#hasResult = true;
      return toPlainJson(saved); // The providers' clients cannot send a BigInt.
    } catch (error) {
      if (endsRun(error)) this.#outcome ??= { error };
      if (options.isErrorShown) this.#failed.push(name);
      throw error;
    }
  }

  /**
   * @param {Input | undefined} saved
   * @param {Input} present
   */
  async #checkInput(saved, present) {
    if (!saved || !["", this.delivery.event.event_id].includes(saved.event)) return;
    if (["prompt", "context", "instructions"].every((part) => saved[part] === present[part])) return;
    const part = findDifference(saved, present, await this.#listOtherInputs());
    if (!part) return;
    throw refuse(
      this.delivery,
      `The agent run ${quote(this.#prefix)} has another ${part} than when it was saved, so its saved responses do not ` +
        "count. Build the input in a step, and also any list that the handler goes through. If a deployment has " +
        "changed the input, restore the old code and redrive the event, or send the event again from a step.",
    );
  }

  /** Return the inputs of the other saved runs of this agent in this step or handler. */
  async #listOtherInputs() {
    const inputs = [];
    for (const [name, saved] of Object.entries(this.delivery.event.steps)) {
      const [isResponse, number = ""] = FIRST_RESPONSE.exec(name) ?? [];
      const prefix = `${this.#series.name}${number}`;
      if (!isResponse || !saved?.input || prefix === this.#prefix) continue;
      if (name === (await this.#name("model:1", prefix))) inputs.push(saved.input);
    }
    return inputs;
  }

  /** Refuse to call a tool that an agent has called which this run of the handler has not started. */
  async #checkRenaming(toolName) {
    const { delivery, holder } = this;
    const { handlerRun, event } = delivery;
    const scope = holder.scope ? `${holder.scope.name}/` : "";
    const agents = Object.keys(event.steps ?? {}).flatMap((name) => {
      const [, agent, tool] = (name.startsWith(scope) && TOOL_CALL.exec(name.slice(scope.length))) || [];
      return tool === toolName ? [agent] : [];
    });
    const findMissing = () => agents.find((agent) => !allSeries.get(holder.scope ?? delivery).has(agent));
    if (!findMissing()) return;
    // A parallel branch may be on its way to that agent.
    const call = handlerRun.calls.begin("renaming");
    await handlerRun.calls.hold(
      call,
      handlerRun.waitUntil(() => !findMissing(), handlerRun.store.getGraceSeconds(delivery)),
    );
    handlerRun.calls.end(call);
    if (!findMissing()) return;
    handlerRun.throwIfStopped(call);
    throw refuse(
      delivery,
      `The agent run ${quote(this.#prefix)} could repeat the tool ${quote(toolName)}, which the agent ` +
        `${quote(findMissing())} has called in an earlier run of the handler. If a deployment has renamed that agent, ` +
        "restore its name and redrive the event.",
    );
  }

  /** Call a tool, and return its result with what has changed in the context meanwhile. */
  async #watchContext(toolName, work) {
    const { contexts } = this;
    const before = readValues(contexts);
    const tools = new Set(this.#runningTools.values());
    this.#runningTools.set(tools, toolName);
    for (const others of this.#runningTools.keys()) others.add(toolName);
    const findChanged = () => {
      const fields = findChanges(before, readValues(contexts));
      return Object.keys(fields).length ? { fields, tools: [...tools].sort() } : undefined;
    };
    try {
      return { result: await work(), changed: findChanged() };
    } catch (error) {
      const changed = !endsRun(error) && findChanged();
      if (!changed) throw error;
      return { result: null, error: { ...describeError(error, MAX_ERROR_LENGTH), ...describeShown(error) }, changed };
    } finally {
      this.#runningTools.delete(tools);
    }
  }

  #refuseChanges(name, fields, tools) {
    if (fields.length) throw refuse(this.delivery, describeChanges(fields, tools, name));
  }

  async #name(place, prefix = this.#prefix) {
    const name = `${prefix}:${place}`;
    if ([...name].length <= MAX_NAME_LENGTH) return name;
    const digest = hex(await sha256(utf8(name))).slice(0, 16);
    return `${digest}…${[...name].slice(digest.length + 1 - MAX_NAME_LENGTH).join("")}`;
  }
}

/** A step has an error as its result if its tool has also changed the context, or if it is older data. */
function readResult(saved) {
  if (saved.error) throw rebuildError(saved.error);
  return saved.result;
}

/** Return whether a tool has thrown an outcome, or an error that the adapter has marked. */
const endsRun = (error) => Boolean(operationOf(error) || isFailure(error) || error?.endsRun);
