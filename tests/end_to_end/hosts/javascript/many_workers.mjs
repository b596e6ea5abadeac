/** Run some workers at once, with one event each and without closing them. Print what they leave. Needs Linux. */
import { existsSync, readdirSync, readlinkSync } from "node:fs";
import { setImmediate } from "node:timers/promises";
import { Agent, Client } from "restante-agent";

const count = Number(process.argv[2]);
for (let number = 0; number < count; number += 1) await new Client().publish(process.env.RESTANTE_CLIENT_ID, {});

const runWorker = () => new Agent(new Client(), () => "done").run({ untilEmpty: true });
const summaries = await Promise.all(Array.from({ length: count }, runWorker));

const openFiles = readdirSync("/proc/self/fd")
  .map((descriptor) => `/proc/self/fd/${descriptor}`)
  .filter(existsSync)
  .map((link) => readlinkSync(link))
  .filter((path) => path.startsWith(process.env.HOME));
const signalHandlers = process.listenerCount("SIGTERM") + process.listenerCount("SIGINT");
const acked = summaries.reduce((sum, summary) => sum + summary.acked, 0);
console.log(JSON.stringify({ acked, openFiles, signalHandlers }));

globalThis.gc();
await setImmediate(); // Node reports a collected file handle in the next turn.
