/**
 * Names, saves and approves the calls of a framework's agent, as the Python SDK's adapters do.
 *
 * A call is named by its place, such as support:model:3 or support:tool:3.1:send_mail. The name starts with the
 * enclosing step, if there is one, because a replay skips the runs inside a saved step.
 */

import { hex, isObject, sha256, utf8 } from "./encoding.js";
import { AskFailed } from "./errors.js";
import { quote } from "./escape.js";
import { rebuildError } from "./job/error_copies.js";
import { MAX_NAME_LENGTH } from "./job/handler_run.js";
import { isFailure, operationOf, Reject } from "./job/outcomes.js";
import { stringifyJson } from "./json.js";

/** @import { Delivery } from "./job/delivery.js" */

const APPROVAL = /:tool:\d+\./;

/** For each step or delivery, the runs of each agent, which follow each other. */
const allSeries = new WeakMap();

/**
 * Call `work` with the next run of an agent, and return its result.
 * @param {Delivery} delivery
 * @param {{name: string, approvals: string}} options
 * @param {(run: AgentRun) => Promise<unknown>} work
 */
export async function startRun(delivery, { name, approvals }, work) {
  const [step] = delivery.handlerRun.calls.listEnclosing();
  const byName = getOrAdd(allSeries, step ?? delivery, new Map());
  const series = getOrAdd(byName, name, { count: 0, isRunning: false, failedRuns: "" });
  if (series.isRunning) {
    throw refuse(
      delivery,
      `Two runs of the agent ${quote(name)} overlap, so a replay could not tell them apart. Put each run in a ` +
        'step of its own, as in delivery.step("mail-" + mail.id, ...), or give the agents different names.',
    );
  }
  series.isRunning = true;
  series.count += 1;
  // If a failed run succeeds in a replay, the handler can start other runs after it.
  const number = series.count > 1 ? `#${series.count}${series.failedRuns}` : "";
  const run = new AgentRun(delivery, `${step ? `${step.name}/` : ""}${name}${number}`, approvals);
  try {
    const result = await work(run);
    run.throwOutcome();
    return result;
  } catch (error) {
    series.failedRuns += `!${series.count}`;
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
  #turn = 0;
  #prefix;
  #approvals;
  #hasResult = false;
  #failed = [];
  /** An outcome or an abort that a tool has thrown, which the framework would pass to the model. */
  #outcome = null;

  /** @param {Delivery} delivery */
  constructor(delivery, prefix, approvals) {
    this.delivery = delivery;
    this.#prefix = prefix;
    this.#approvals = approvals;
  }

  /** Return the place of the tool call at a position in the model's latest response. */
  locateTool(position, toolName) {
    return `tool:${this.#turn}.${position}:${toolName}`;
  }

  /** Return the JSON of the next model call. A retry takes the same place. */
  async callModel(work) {
    this.throwOutcome();
    const response = await this.call(`model:${this.#turn + 1}`, work);
    this.delivery.handlerRun.failures.keep(this.#failed); // The response rests on the errors that the model has seen.
    this.#turn += 1;
    return response;
  }

  /** Return the JSON that `work` returns, as a step. */
  async call(place, work) {
    const name = await this.#name(place);
    const { handlerRun, event } = this.delivery;
    const { unread, calls } = handlerRun;
    const callFunction = async () => {
      // A renamed agent would repeat what it has done.
      const approvals = this.#hasResult ? [] : unread.listUnsaved().filter((question) => APPROVAL.test(question));
      await unread.wait(calls.listEnclosing()[0], approvals, `start the agent run ${quote(this.#prefix)}`);
      return { result: await work() };
    };
    const saved = event.steps?.[name];
    if (saved && event.answers?.[name]) unread.markRead([name]); // Its rule may no longer ask for approval.
    if (saved?.error) throw rebuildError(saved.error); // Stored events can have an error as a result.
    try {
      // A framework that has retried a model may not recognize the copies of its errors.
      const { result } = await handlerRun.step(name, callFunction, place.startsWith("model:"));
      this.#hasResult = true;
      return result;
    } catch (error) {
      if (operationOf(error) || isFailure(error) || error?.endsRun) this.#outcome ??= error;
      this.#failed.push(name);
      throw error;
    }
  }

  throwOutcome() {
    if (this.#outcome) throw this.#outcome;
  }

  /** Add a new model call to the run report. Call this in its step, which then carries it. */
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

  /** Return whether a person was asked about a call. That answer counts even if no rule requires it any more. */
  async wasAsked(place) {
    return Object.hasOwn(this.delivery.event.answers ?? {}, await this.#name(place));
  }

  /** Return the arguments with which a person lets a tool run. Otherwise, throw the error to tell the model. */
  async askForApproval(place, toolName, proposal) {
    const question = { text: `Run the tool ${toolName} with these arguments?`, proposal };
    const { decision, value } = await this.delivery
      .ask(await this.#name(place), this.#approvals, question)
      .catch((error) => (error instanceof AskFailed ? {} : Promise.reject(error)));
    if (["accept", "edit"].includes(decision) && isObject(value)) return value;
    const reason = decision === "decline" ? "a person declined it" : "no person approved it";
    const reply = decision && value ? ` The reply was: ${stringifyJson(value)}` : "";
    throw new Error(`The tool did not run, because ${reason}.${reply}`);
  }

  async #name(place) {
    const name = `${this.#prefix}:${place}`;
    if ([...name].length <= MAX_NAME_LENGTH) return name;
    const digest = hex(await sha256(utf8(name))).slice(0, 16);
    return `${digest}…${[...name].slice(digest.length + 1 - MAX_NAME_LENGTH).join("")}`;
  }
}
