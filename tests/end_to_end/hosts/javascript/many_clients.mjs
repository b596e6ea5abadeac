/** Use 1,000 clients once without closing them, and print what the process holds after each hundred. Needs Linux. */
import { readdirSync } from "node:fs";
import { setImmediate } from "node:timers/promises";
import { Client } from "restante-agent";

const counts = { descriptors: [], threads: [] };
for (let number = 1; number <= 1000; number += 1) {
  await new Client().publish(process.env.RESTANTE_CLIENT_ID, {});
  if (number % 100 === 0) {
    counts.descriptors.push(readdirSync("/proc/self/fd").length);
    counts.threads.push(readdirSync("/proc/self/task").length);
    globalThis.gc();
    await setImmediate(); // Node reports a collected file handle in the next turn.
  }
}
console.log(JSON.stringify(counts));
