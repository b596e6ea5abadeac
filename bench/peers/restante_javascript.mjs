/** A worker that prints the ids for the benchmark's log. It runs slow handlers, or jobs with steps. */
import { setTimeout as sleep } from "node:timers/promises";

import { Agent, Client } from "../../sdk/js/node.js";

const { slots, durations, steps, text, parallel, stateDir } = JSON.parse(process.argv[2]);

function record(id) {
  process.stdout.write(`${id}\n`);
}

async function handle({ event: { payload } }) {
  record(payload.id);
  await sleep(1000 * durations[payload.id]);
  return { handled: payload.id };
}

/** Run a job of `bench/harness/jobs.py`. */
async function runJob({ event: { payload }, step }) {
  const first = payload.id * (steps + 1);
  const runStep = (number) =>
    step(`step-${number}`, () => {
      record(first + number);
      return { id: first + number, text };
    });
  if (parallel) {
    await Promise.all(Array.from({ length: steps }, (_, number) => runStep(number)));
  } else {
    for (let number = 0; number < steps; number++) {
      await runStep(number);
    }
  }
  record(first + steps);
  return { handled: payload.id };
}

await new Agent(new Client({ stateDir }), steps ? runJob : handle, { concurrency: slots }).run();
