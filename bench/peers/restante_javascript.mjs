/** A worker that prints the ids for the benchmark's log. It runs slow handlers, or jobs with steps. */
import { setTimeout as sleep } from "node:timers/promises";

import { Agent, Client } from "../../sdk/js/node.js";

const { slots, durations, steps, text, stateDir } = JSON.parse(process.argv[2]);

function record(id) {
  process.stdout.write(`${id}\n`);
}

async function handle({ event: { payload } }) {
  record(payload.id);
  await sleep(1000 * durations[payload.id]);
  return { handled: payload.id };
}

/** Run the job of `bench/harness/jobs.py`. */
async function runJob({ event: { payload }, step }) {
  const first = payload.id * (steps + 1);
  for (let number = 0; number < steps; number++) {
    await step(`step-${number}`, () => {
      record(first + number);
      return { id: first + number, text };
    });
  }
  record(first + steps);
  return { handled: payload.id };
}

await new Agent(new Client({ stateDir }), steps ? runJob : handle, { concurrency: slots }).run();
