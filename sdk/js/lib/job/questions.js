/** delivery.ask(): questions that an event asks once. `delivery.event.answers` holds their answers by name. */
import { isObject, MAX_DEPTH, toJsonValue } from "../encoding.js";
import * as errors from "../errors.js";
import { quote } from "../escape.js";
import { copyJson, isSameJson } from "../json.js";
import { toFields } from "../options.js";
import { toQuestion } from "../publication.js";
import { Reject } from "./outcomes.js";

/**
 * @import { Call } from "./calls.js"
 * @import { HandlerRun } from "./handler_run.js"
 * @import { JsonObject } from "../types.js"
 */

const MAX_ENCLOSING_STEPS = 100;

/** The questions of one run. A question is the `ask` field of a release. */
export class Questions {
  /** The first question without an answer. */
  pending = null;
  /** A failed question to ask again if the run ends in a Reject. Any later progress makes its failure final. */
  redriven = null;
  /** @type {Call[]} */
  #waiting = [];
  #run;

  /** @param {HandlerRun} run */
  constructor(run) {
    this.#run = run;
  }

  /** Whether the handler has not awaited a question that has no answer yet. */
  get isIgnored() {
    return this.#waiting.some(({ isAwaited }) => !isAwaited);
  }

  /** @param {Call} call */
  async ask(call, to, payload, options) {
    const run = this.#run;
    const { name } = call;
    run.begin(call, "question");
    let question;
    try {
      question = buildQuestion(call, to, payload, options);
    } catch (error) {
      throw run.interrupt(call, error);
    }
    run.store.onQuestion?.(question);
    const { answers } = run.delivery.event;
    if (!Object.hasOwn(answers ?? {}, name)) {
      const reading = run.unread.waitToAsk(call);
      if (reading) await reading;
      if (run.failures.findStrayed()) await run.checkCopies(call);
      return this.#wait(call, question);
    }
    const answer = answers[name];
    const change = answer.question === null ? null : describeChange(call, answer, question);
    if (change && answer.redriven) return this.#wait(call, question);
    if (change) throw run.interrupt(call, new Reject(`question_changed: The question ${quote(name)} ${change}`));
    if (answer.status === "completed" && answer.question !== null) {
      return run.unread.watch(name, readAnswer(copyJson(answer)));
    }
    call.onAwait = () => run.unread.markRead([name]);
    if (answer.redriven) this.redriven = question;
    const status = answer.status === "completed" ? "erased" : answer.status;
    const ids = { eventId: answer.event_id, assignmentId: null, questionName: name };
    throw new errors.AskFailed(status, answer.quarantine_reason ?? "", ids);
  }

  /**
   * @param {Call} call
   * @param {JsonObject} question
   */
  #wait(call, question) {
    this.#run.throwIfStopped(call);
    this.#run.steps.held.saveBefore(call);
    this.pending ??= question;
    this.#waiting.push(call);
    return this.#run.suspend(call);
  }
}

/** @param {Call} call */
function buildQuestion({ name, parentName, around }, to, payload, options) {
  if (typeof to !== "string" || !isObject(payload)) {
    throw new errors.ConfigurationError(
      `The question ${quote(name)} needs a recipient's name and a payload object. Call ask(name, to, payload).`,
    );
  }
  const refused = ["requirePerson", "timeout", "orderingKey", "idempotencyKey"].find((key) => options?.[key] != null);
  if (refused) throw new errors.ConfigurationError(`delivery.ask() does not take ${refused}. Remove that option.`);
  const question = toQuestion({ ...toFields(options), to, payload, name, step: parentName ?? undefined });
  if (around.length) question.enclosing_steps = around.slice(0, MAX_ENCLOSING_STEPS).map((step) => step.name);
  return copyJson(toJsonValue(question, "ask", MAX_DEPTH + 1));
}

/**
 * Return why a saved answer does not count for this question, or null. The sender can read the text.
 * @param {Call} call
 * @param {JsonObject} answer
 * @param {JsonObject} question
 */
function describeChange({ enclosing }, answer, { recipients, payload }) {
  // The step that used this answer is skipped in a later run, so the check for a repeated name misses it.
  if (answer.step && !enclosing.some(({ name }) => name === answer.step)) {
    return `was already asked in the step ${quote(answer.step)}. Give each question its own name.`;
  }
  if (answer.to === recipients[0] && isSameJson(answer.question, payload)) return null;
  return (
    `had another ${answer.to === recipients[0] ? "payload" : "recipient"} when it was answered. Compute the question ` +
    "in a step of its own, or give each question its own name. A redrive asks again, unless a later step is saved."
  );
}

/** Only a person's answer has a decision, so that no agent's result can look like an acceptance. */
function readAnswer({ result = null, answered_by: answeredBy = null }) {
  if (!answeredBy) return { decision: null, value: result, answeredBy };
  return { decision: result?.decision ?? null, value: result?.value ?? null, answeredBy };
}
