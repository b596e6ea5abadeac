// The JavaScript worker of the soak test. `worker.py` does the same in Python.
import { setTimeout } from "node:timers/promises";
import { Agent, Client, Outage, Reject, Release, Turn } from "../../../sdk/js/node.js";

const client = new Client({ sign: true });

async function handle(delivery) {
  const { event, signal } = delivery;
  if (delivery.generation === 1) {
    if (event.type === "outage") throw new Outage("planned outage", 1);
    if (event.type === "release") return new Release({ delaySeconds: 1 });
  }
  if (event.type === "fail" && event.attempts === 1) throw new Error("planned failure");
  if (event.type === "reject" && !(event.redriven || event.payload.fixed)) return new Reject("planned rejection");
  if (event.type === "slow") {
    delivery.report({ step: 1 });
    await setTimeout(15_000, null, { signal }).catch(() => {});
  }
  if (event.type === "delegate") {
    return client.ask("python", {}, { type: "echo", project: "main", signal });
  }
  if (event.type === "turn") {
    const note = { recipients: ["offline"], project: "main", type: "note", payload: {} };
    return new Turn({ ack: { done: true }, publish: [note], memory: { last: event.event_id } });
  }
  return { done: true };
}

const logAs = (level) => (...parts) => console.error(new Date().toISOString(), level, ...parts);
const log = { info() {}, warn: logAs("WARNING"), error: logAs("ERROR") };
process.on("warning", log.error); // Node.js reports leaked listeners in this way.
// V8 can leave garbage for many minutes, which would look like a leak or hide one.
setInterval(globalThis.gc, 20_000).unref();
await new Agent(client, handle, { concurrency: 4, leaseSeconds: 30, log }).run();
