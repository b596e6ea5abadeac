/** The JavaScript handler of office.py. job_handlers.py describes the payloads. */
import { appendFileSync, readFileSync } from "node:fs";
import { setTimeout as sleep } from "node:timers/promises";
import { handle as interpret } from "../../sdk/jobs/interpreter.mjs";

const TICK_MS = 20;
const { SIGNAL, SIGNAL_AFTER } = process.env;
let written = 0;

export async function handle(delivery) {
  const { event, payload } = delivery;
  const world = {
    record(kind, name) {
      appendFileSync(payload.log, `${JSON.stringify([Date.now() / 1000, event.event_id, kind, name])}\n`);
      if (++written === Number(SIGNAL_AFTER)) setTimeout(() => process.kill(process.pid, SIGNAL), written % 20);
    },
    count: (kind, name) => readFileSync(payload.log, "utf8").split(`"${kind}","${name}"]`).length - 1,
    sleep: (ticks) => sleep(ticks * TICK_MS),
    buildQuestion: (name) => ({ text: name, proposal: "Go on." }),
  };
  if (!payload.job) return askBesideStep(delivery, world);

  function ask(name, to, question) {
    const expires = !event.answers?.[name] && payload.job.decisions[name] === "expired";
    return delivery.ask(name, to, question, expires ? { expiresInSeconds: 1 } : {});
  }
  return interpret(payload.job, { event, step: delivery.step, ask }, world);
}

async function askBesideStep(delivery, world) {
  let noteStart;
  const started = new Promise((resolve) => (noteStart = resolve));

  async function work() {
    world.record("call", "long");
    noteStart();
    await sleep(delivery.payload.seconds * 1000);
    return "worked";
  }

  async function ask() {
    if (!delivery.event.answers) await started;
    return (await delivery.ask("go", "approvals", { text: "Go on?" })).decision;
  }

  if (delivery.payload.case === "Promise.all") return Promise.all([delivery.step("long", work), ask()]);
  const decision = ask(); // It rejects while nothing awaits it.
  return [await delivery.step("long", work), await decision];
}
