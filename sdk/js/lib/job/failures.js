/**
 * Repeats the errors of steps that a handler has caught before it asked a question.
 *
 * An answer runs the handler again. If such a step then called its function and succeeded, the handler would skip the
 * question, and could do what a person has declined. So the errors are saved, as a step of the SDK's own, and the same
 * calls throw them again.
 */

import { describeError, rebuildError } from "./error_copies.js";

const PREFIX = "restante:caught-errors-";

/** The errors of each step's calls, in this run and as the event has saved them. */
export class Failures {
  #count = 0;
  /** @type {Map<string, any[]>} */
  #saved = new Map();
  /** @type {Map<string, unknown[]>} */
  #thrown = new Map();

  constructor(steps) {
    const readNext = () => Object.entries(steps[`${PREFIX}${this.#count + 1}`] ?? {});
    while (readNext().length) this.#apply(readNext());
  }

  /** Return the saved error of this call of a step, if it has one. */
  findSaved(name) {
    const described = this.#saved.get(name)?.[this.#thrown.get(name)?.length ?? 0];
    return described && rebuildError(described);
  }

  /** Note that a call of a step has thrown `error`. */
  record(name, error) {
    this.#thrown.set(name, [...(this.#thrown.get(name) ?? []), error]);
  }

  /** Return the step to save before a question, or null if no step has a new error, apart from the `finished` ones. */
  keep(finished) {
    const changes = [];
    for (const [name, thrown] of this.#thrown) {
      const saved = this.#saved.get(name) ?? [];
      const added = thrown.slice(saved.length).map(describeError);
      if (added.length && !Object.hasOwn(finished, name)) changes.push([name, [...saved, ...added]]);
    }
    return this.#apply(changes);
  }

  /** Return the step that lets a retry repeat the calls whose errors have left the handler, or null. */
  forget(uncaught, answers) {
    const changes = [];
    for (const [name, saved] of answers.every(permitsRetry) ? this.#saved : []) {
      const index = (this.#thrown.get(name) ?? []).findIndex((error) => uncaught.includes(error));
      if (index >= 0 && index < saved.length) changes.push([name, saved.slice(0, index)]);
    }
    return this.#apply(changes);
  }

  #apply(changes) {
    if (!changes.length) return null;
    for (const [name, errors] of changes) this.#saved.set(name, errors);
    this.#count += 1;
    return { name: `${PREFIX}${this.#count}`, result: Object.fromEntries(changes) };
  }
}

const permitsRetry = ({ status, question, answered_by: person, result }) =>
  status === "completed" && question !== null && (!person || ["accept", "edit"].includes(result?.decision));
