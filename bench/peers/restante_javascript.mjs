/** A worker whose handler prints the id of its event, and then sleeps for that event's duration. */
import { setTimeout as sleep } from "node:timers/promises";

import { Agent, Client } from "../../sdk/js/node.js";

const { slots, durations, stateDir } = JSON.parse(process.argv[2]);

async function handle({ event: { payload } }) {
  process.stdout.write(`${payload.id}\n`);
  await sleep(1000 * durations[payload.id]);
  return { handled: payload.id };
}

await new Agent(new Client({ stateDir }), handle, { concurrency: slots }).run();
