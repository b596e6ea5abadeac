/** Runs a program's handler once for each line of the standard input. See runners.py. */
import { createInterface } from "node:readline";
import { Ack, Reject } from "restante-agent";
import { Interpreter } from "./interpreter.mjs";
import { Delivery } from "./node_modules/restante-agent/lib/job/delivery.js";
import { HandlerRun } from "./node_modules/restante-agent/lib/job/handler_run.js";
import { copyJson, parseJson, stringifyJson } from "./node_modules/restante-agent/lib/json.js";
import { systemClock } from "./node_modules/restante-agent/lib/timing.js";

const GRACE_SECONDS = 5;
globalThis.AI_SDK_LOG_WARNINGS = false;

/** The log of one run, and its store. */
class World {
  clock = systemClock;
  entries = [];
  log = { info() {}, warn() {}, error() {} };

  constructor({ event, stop_at: stopAt }) {
    Object.assign(this, { stopAt, delivery: new Delivery(event, this.clock) });
  }

  record(kind, name, detail = null) {
    this.entries.push([kind, name, copyJson(detail)]);
    if (this.entries.length === this.stopAt) this.delivery.stop("shutdown");
  }

  getGraceSeconds = () => GRACE_SECONDS;
  async prepare() {}

  async save(_delivery, { steps }) {
    await new Promise(setImmediate);
    for (const { name, result } of steps) this.record("saved", name, result);
    return true;
  }

  waitForSteps = (_delivery, finished, seconds) => Promise.race([finished, this.clock.sleep(seconds)]);
}

async function runPlain(request, world) {
  const step = async (_, work) => work();
  const ask = async (name) => {
    world.record("asked", name);
    return { decision: "accept" };
  };
  try {
    const result = await new Interpreter(request, { event: request.event, step, ask }, world).handle();
    return { outcome: "ack", result };
  } catch (error) {
    return { outcome: "fail", reason: error.stack };
  }
}

async function runDurable(request, world) {
  const { delivery } = world;
  delivery.handlerRun = new HandlerRun(delivery, world);
  const { outcome } = await delivery.handlerRun.execute(() => new Interpreter(request, delivery, world).handle(), []);
  if (outcome instanceof Ack) return { outcome: "ack", result: outcome.result };
  if (outcome instanceof Reject) return { outcome: "reject", reason: outcome.reason };
  if (outcome.ask) return { outcome: "ask", question: { ...outcome.ask, to: outcome.ask.recipients[0] } };
  return outcome.error ? { outcome: "fail", reason: outcome.error.message } : { outcome: "release" };
}

for await (const line of createInterface({ input: process.stdin })) {
  const request = parseJson(line);
  const world = new World(request);
  const ending = await (request.is_plain ? runPlain : runDurable)(request, world);
  console.log(stringifyJson({ ...ending, log: world.entries }));
}
