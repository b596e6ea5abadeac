/**
 * The first rule: a step whose error was caught runs again only if the handler asks for a retry.
 *
 * Otherwise, a later run could succeed there and take another path. It would do both a step and its fallback, or skip a
 * question. So each call that did not return is saved, and later runs get a copy. The Python SDK's failures.py describes
 * the log that the event keeps.
 */
import { AskFailed } from "../errors.js";
import { describeError, describeShown, isPartial } from "./error_copies.js";
import { Outage, Reject, Release } from "./outcomes.js";

/**
 * @import { ClaimedEvent } from "../types.js"
 * @import { Call } from "./calls.js"
 * @typedef {Record<string, any>} Entry
 * @typedef {{name: string, error: any, entry: Entry, position: number, isFinal?: boolean}} Failure A call that did not
 *   return in this run. `position` is how many answers the run had read.
 */

export const PREFIX = "restante:caught-errors-";
export const MAX_ROWS = 5000;
/** Later errors are shortened further, so that a failing batch leaves room for results. */
const [MAX_LENGTH, SHORT_LENGTH, MAX_LONG_ENTRIES] = [10_000, 500, 100];
const STRAYED =
  "A step is not retried, because the handler treats the copy of its error unlike the original. Test the error's name " +
  "or code, or catch it inside the step";

/** The failed calls of an event. */
export class Failures {
  /** Whether a call has failed in this run that was no copy. */
  hasNew = false;
  #answers;
  #read;
  #warn;
  #rowCount = 0;
  #entryCount;
  #nextOrder = 1;
  /** @type {Failure[]} The incomplete copies. */
  #copies = [];
  /** @type {Map<string, Entry[]>} */
  #saved = new Map();
  /** @type {Map<string, Entry[]>} */
  #entries;
  #changed = new Set();
  /** @type {Map<string, Failure[]>} */
  #thrown = new Map();
  #unfollowed = new Set();
  /** The new entry of the last call that has ended, with the steps around that call. */
  #latest = null;
  #called = new Set();

  /**
   * @param {ClaimedEvent} event
   * @param {string[]} read The names of the answers that this run reads, in that order.
   * @param {(summary: string, name: string) => void} warn
   */
  constructor({ steps, answers, redriven, attempts }, read, warn) {
    this.#answers = Object.keys(answers ?? {});
    this.#read = read;
    this.#warn = warn;
    while (steps?.[`${PREFIX}${this.#rowCount + 1}`]) {
      this.#rowCount += 1;
      for (const [name, entries] of Object.entries(steps[`${PREFIX}${this.#rowCount}`])) this.#saved.set(name, entries);
    }
    this.#entries = new Map(this.#saved);
    this.#entryCount = [...this.#saved.values()].flat().length;
    for (const { order = 0 } of [...this.#saved.values()].flat())
      this.#nextOrder = Math.max(this.#nextOrder, order + 1);
    // A crash uses an attempt, and a redrive restarts their count.
    for (const [name, [first]] of redriven && attempts <= 1 ? this.#saved : [])
      if (first?.on_redrive) this.#set(name, first.on_redrive);
  }

  /** Return whether the first call of a step gets a copy of an error. */
  hasFailed(name) {
    return isFailure(this.#entries.get(name)?.[0] ?? {});
  }

  /** Whether a step has thrown an error or its copy to the handler. */
  get hasThrown() {
    return this.#thrown.size > 0;
  }

  /**
   * Note a call of a step or a question, with which the handler goes on after its failures.
   * @param {Call} call
   */
  noteCall({ name, around }) {
    this.#called.add(name);
    if (this.#latest) {
      // A replay can skip the inside of any other step.
      const [entry, own] = this.#latest;
      entry.next = around.filter((step) => !own.includes(step)).at(-1)?.name ?? name;
    }
    this.#latest = null;
    this.#unfollowed.clear();
  }

  /**
   * Return the entry of a call from an earlier run, or an empty one.
   * @param {Call} call
   * @returns {Entry}
   */
  find({ name, parentName }) {
    const entry = this.#entries.get(name)?.[this.#thrown.get(name)?.length ?? 0] ?? {};
    return entry.step === undefined || entry.step === parentName ? entry : {};
  }

  /**
   * Note that a call has thrown `error`. It came `after` these questions.
   * @param {Call} call
   * @param {unknown} error
   * @param {string[]} after
   */
  record(call, error, after) {
    const { name } = call;
    const thrown = this.#thrown.get(name) ?? [];
    let entry = this.find(call);
    this.#latest = null;
    if (!isFailure(entry)) {
      const answers = this.#answers.length;
      entry = { ...this.#describe(error), step: call.parentName, answers, after, order: this.#nextOrder++ };
      if (call.options.isErrorShown) Object.assign(entry, describeShown(error));
      this.#set(name, [...(this.#entries.get(name) ?? []).slice(0, thrown.length), entry]);
      this.#unfollowed.add(entry);
      this.#latest = [entry, call.around];
      this.hasNew = true;
    }
    thrown.push({ name, error, entry, position: this.#read.length });
    this.#thrown.set(name, thrown);
    if (this.#hasStrayed(thrown.at(-1))) this.#copies.push(thrown.at(-1));
  }

  /** Return a step with an incomplete copy, and the step that has not followed it again. Otherwise, return null. */
  findStrayed() {
    this.#copies = this.#copies.filter((failure) => this.#hasStrayed(failure) && this.#thrown.has(failure.name));
    const [found] = this.#copies;
    return found ? [found.name, found.entry.next] : null;
  }

  /** Let no other error repeat the failed calls of these steps, because a result rests on them. */
  keep(names) {
    this.#latest = null;
    for (const name of names) for (const failure of this.#thrown.get(name) ?? []) failure.isFinal = true;
  }

  /**
   * Forget the failures that the next call of a handler, or of a step's function, repeats.
   * @param {unknown[]} causes The error or the outcome that has ended the function, and its causes.
   * @param {Iterable<string> | null} names The steps that the function has called, or null for the handler.
   * @param {boolean} mayBeOwn Whether an error that is no step's repeats all since the last question.
   */
  askForRetry(causes, names, mayBeOwn) {
    const scope = [...(names ?? this.#thrown.keys())];
    const thrown = scope.flatMap((name) => this.#thrown.get(name) ?? []);
    for (const name of scope) this.#thrown.delete(name);
    const left = new Set(causes);
    const retried = thrown.filter(({ error }) => left.has(error));
    // Reading a field of a field that a copy lacks throws a TypeError.
    const mayLack = causes[0] instanceof TypeError && thrown.some(({ error }) => isPartial(error));
    const strayed = thrown.filter((item) => this.#hasStrayed(item));
    if (strayed.length) this.#warn(STRAYED, strayed[0].name);
    if (mayBeOwn && isOwn(causes, retried) && !mayLack) {
      retried.push(...thrown.filter((item) => !item.isFinal && !this.#listLaterQuestions(item).length));
    }
    const byName = new Map();
    for (const item of retried) if (!byName.has(item.name) && !strayed.includes(item)) byName.set(item.name, item);
    this.#forget(byName, thrown);
  }

  /** Let a rejection's retry begin with a redrive. After a crash before that, the handler must reject again. */
  deferUntilRedrive() {
    for (const name of this.#changed) {
      const [saved, entries] = [this.#saved.get(name) ?? [], this.#entries.get(name)];
      if (isSameList(saved, entries.slice(0, saved.length))) continue;
      this.#set(name, saved[0].on_redrive ? saved : [{ ...saved[0], on_redrive: entries }, ...saved.slice(1)]);
    }
  }

  /** Return the steps that have thrown these errors. */
  findSteps(causes) {
    return [...this.#thrown].filter(([, all]) => all.some(({ error }) => causes.includes(error))).map(([name]) => name);
  }

  /**
   * Return whether there are changes that must be saved before a step starts. Steps that only fail again save nothing,
   * so that a long outage does not fill the log.
   */
  isUnsaved(before) {
    if (!this.#changed.size) return false;
    return !this.#entries.has(before) || [...this.#changed].some((name) => !this.#saved.has(name));
  }

  /** Return the row that saves the changes, or null. Until the run `hasEnded`, it omits failures that nothing has followed. */
  takeRow(hasEnded) {
    const isOmitted = (entry) => !hasEnded && this.#unfollowed.has(entry);
    const due = new Map([...this.#changed].map((name) => [name, dropFrom(this.#entries.get(name), isOmitted)]));
    const isSaved = ([name, entries]) => isSameList(entries, this.#saved.get(name) ?? []);
    if ([...due].every(isSaved)) return null;
    const row = [...due].filter((item) => !this.#saved.has(item[0]) || !isSaved(item));
    for (const [name, entries] of due) if (isSameList(entries, this.#entries.get(name))) this.#changed.delete(name);
    for (const [name, entries] of row) this.#saved.set(name, entries);
    this.#rowCount += 1;
    return { name: `${PREFIX}${this.#rowCount}`, result: Object.fromEntries(row) };
  }

  #describe(error) {
    this.#entryCount += 1;
    try {
      return describeError(error, this.#entryCount <= MAX_LONG_ENTRIES ? MAX_LENGTH : SHORT_LENGTH);
    } catch {
      return { message: "" }; // Inspecting the value threw, as it does for a revoked Proxy.
    }
  }

  /**
   * Return whether the handler has not gone on after a copy as it did after the original. It may test something that
   * the copy lacks. That is no request for a retry.
   * @param {Failure} failure
   */
  #hasStrayed({ entry, error }) {
    const isSkipped = entry.next !== undefined && !this.#called.has(entry.next);
    // If a question has followed, the rules for unread answers apply instead.
    return isSkipped && !this.#answers.includes(entry.next) && isPartial(error);
  }

  /** @param {Failure} failure */
  #listLaterQuestions({ entry: { answers: earlier = 0, after = [] } }) {
    // An object does not keep the order of names that are integers.
    const isSorted = earlier >= this.#answers.length || !this.#answers.some((name) => /^\d+$/.test(name));
    return this.#answers.slice(isSorted ? earlier : 0).filter((name) => !after.includes(name));
  }

  /**
   * Drop each name's entries from a failure onward, and its earlier ones since a question.
   * @param {Map<string, Failure>} retried
   * @param {Failure[]} thrown
   */
  #forget(retried, thrown) {
    const kept = new Map([...retried.keys()].map((name) => [name, []]));
    for (const failure of thrown) {
      const { name, entry, position } = failure;
      if (!kept.has(name)) continue;
      const later = this.#listLaterQuestions(failure);
      if (failure !== retried.get(name)) {
        if (later.length) kept.get(name).push(entry);
        continue;
      }
      // The third rule: the retry must not bypass a later acceptance, such as of a refund.
      const earlier = this.#read.slice(0, position);
      const awaited = new Set([...(entry.retry ?? []), ...later.filter((question) => !earlier.includes(question))]);
      this.#set(name, [...kept.get(name), ...markRetry([...awaited])]);
      kept.delete(name);
    }
  }

  #set(name, entries) {
    this.#entries.set(name, entries);
    this.#changed.add(name);
  }
}

/** Return whether an entry makes its call fail again. */
export const isFailure = (entry) => "message" in entry;

/**
 * Return whether a function has ended by its own choice, and not by a step or a question.
 * @param {unknown[]} causes
 * @param {Failure[]} uncaught
 */
function isOwn(causes, uncaught) {
  if (causes.some((cause) => cause instanceof AskFailed && cause.questionName !== null)) return false;
  const [ending] = causes;
  const isOutcome = [Release, Outage, Reject].some((kind) => ending instanceof kind);
  return isOutcome ? uncaught.every(({ error }) => error !== ending) : !uncaught.length;
}

/** Return the entries before the first one that is dropped. */
function dropFrom(entries, isDropped) {
  const index = entries.findIndex(isDropped);
  return index < 0 ? entries : entries.slice(0, index);
}

const markRetry = (awaited) => (awaited.length ? [{ retry: awaited }] : []);
const isSameList = (left, right) =>
  left.length === right.length && left.every((entry, index) => entry === right[index]);
