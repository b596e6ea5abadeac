/** Runs a generated handler once for each line of the standard input, on a simulated clock. See server.py. */
import { createInterface } from "node:readline";
import { setImmediate as settle } from "node:timers/promises";
import { Delivery } from "../../../sdk/js/lib/job/delivery.js";
import { Failures } from "../../../sdk/js/lib/job/failures.js";
import { HandlerRun } from "../../../sdk/js/lib/job/handler_run.js";
import { UnreadAnswers } from "../../../sdk/js/lib/job/unread_answers.js";
import { Ack, Reject } from "../../../sdk/js/node.js";
import { handle } from "./interpreter.mjs";

const [LEASE_SECONDS, SAVE_SECONDS, TICK_SECONDS] = [60, 0.01, 0.4];
const EVENT = { event_id: "evt_1", project: "p", claim_generation: 1, attempts: 1 };

/** The argument can turn off one rule. */
const SWITCHES = {
  "caught errors": () => (Failures.prototype.find = () => ({})),
  refusals: () => (UnreadAnswers.prototype.listUnsaved = () => []),
  retries() {
    const { waitToStart } = UnreadAnswers.prototype;
    UnreadAnswers.prototype.waitToStart = function (call) {
      return waitToStart.call(this, call, []);
    };
  },
};
SWITCHES[process.argv[2]]?.();

class Clock {
  time = 0;
  timers = new Set();

  now() {
    return this.time;
  }

  sleep(seconds, signal) {
    return new Promise((resolve) => {
      const timer = { at: this.time + seconds, end: () => resolve(this.timers.delete(timer)) };
      this.timers.add(timer);
      signal?.aborted ? timer.end() : signal?.addEventListener("abort", timer.end);
    });
  }

  /** End the next sleep once all other code waits. Return false if nothing sleeps. */
  async advance() {
    await settle();
    const [timer] = [...this.timers].sort((a, b) => a.at - b.at);
    this.time = timer?.at ?? this.time;
    timer?.end();
    return Boolean(timer);
  }
}

/** The world of interpreter.mjs, and the store of one run. */
class World {
  clock = new Clock();
  entries = [];
  log = { info() {}, warn() {}, error() {} };

  constructor({ event, counts, fault }) {
    Object.assign(this, { counts, fault, delivery: new Delivery({ ...EVENT, ...event }, this.clock) });
  }

  record(kind, name, ...result) {
    this.entries.push([kind, name, ...result]);
    this.counts[`${kind} ${name}`] = this.count(kind, name) + 1;
    const fault = this.fault[1] === this.entries.length && this.fault[0];
    this.isStopping ||= fault === "shutdown";
    if (fault === "stop") this.delivery.stop("shutdown");
  }

  count = (kind, name) => this.counts[`${kind} ${name}`] ?? 0;
  sleep = (ticks) => this.clock.sleep(ticks * TICK_SECONDS);
  buildQuestion = (name) => ({ text: name });
  getGraceSeconds = () => LEASE_SECONDS;
  async prepare() {}

  async save(_delivery, { steps }) {
    await this.clock.sleep(SAVE_SECONDS);
    for (const { name, result } of steps) this.record("saved", name, structuredClone(result));
    return true;
  }

  waitForSteps = (_delivery, finished, seconds) => Promise.race([finished, this.clock.sleep(seconds)]);
}

function describe({ outcome }) {
  if (outcome instanceof Ack) return { outcome: "ack", result: outcome.result };
  if (outcome instanceof Reject) return { outcome: "reject", reason: outcome.reason };
  if (outcome.ask) return { outcome: "ask", question: outcome.ask };
  return outcome.error ? { outcome: "fail", reason: outcome.error.message } : { outcome: "release" };
}

for await (const line of createInterface({ input: process.stdin })) {
  const request = JSON.parse(line);
  const world = new World(request);
  const { delivery, clock } = world;
  delivery.handlerRun = new HandlerRun(delivery, world);
  let ending = null;
  delivery.handlerRun
    .execute(() => handle(request.job, delivery, world), [])
    .then((ended) => (ending = { ...describe(ended), log: [...world.entries] }));
  while (!ending && (await clock.advance()));
  console.log(JSON.stringify(ending ?? { outcome: "reject", reason: "deadlock", log: world.entries }));
}
