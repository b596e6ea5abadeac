/** Turns a job of programs.py into a JavaScript handler, as interpreter.py does in Python. */
import { AskFailed, Outage, Reject, Release } from "../../../sdk/js/node.js";

const TIMEOUT_TICKS = 10;

class StepError extends Error {
  name = "StepError";
}

/** The world also has `sleep(ticks)` and `buildQuestion(name)`. */
export function handle(job, delivery, world) {
  const locks = new Map();

  async function run(block) {
    const results = [];
    for (const [kind, ...rest] of block) results.push(...(await statements[kind](...rest)));
    return results;
  }

  function takeFailure(site) {
    const ending = job.failures[site]?.[world.count("fail", site)];
    if (ending) world.record("fail", site);
    return ending;
  }

  async function work(site, body) {
    world.record("call", site);
    const results = await run(body);
    if (job.ticks[site]) await world.sleep(job.ticks[site]);
    const ending = takeFailure(site);
    if (ending === "hang") await world.sleep(TIMEOUT_TICKS); // Only the function itself can abort its work.
    if (ending) throw ending === "outage" ? new Outage("down", 1) : new StepError("broken");
    world.record("effect", site);
    return [site, ...results];
  }

  /** Return the results of a block, or else the error of its step. */
  async function attempt(block) {
    try {
      return { results: await run(block) };
    } catch (error) {
      if (error.name === "StepError" || error instanceof Outage) return { error };
      throw error;
    }
  }

  const statements = {
    async step(site, name, body) {
      const result = await delivery.step(name, () => work(site, body));
      world.record("returned", name);
      return result;
    },
    async ask(name, yes, no, catches = true) {
      let decision;
      try {
        ({ decision } = await delivery.ask(name, "approvals", world.buildQuestion(name)));
      } catch (error) {
        if (!(catches && error instanceof AskFailed)) throw error;
      }
      world.record("read", name);
      return run(decision === "accept" ? yes : no);
    },
    need: (name, yes, no) => statements.ask(name, yes, no, false),
    flag(name, yes, no) {
      if (!delivery.event.answers?.[name]) return statements.ask(name, yes, no);
      world.record("skip", name);
      return run(yes);
    },
    async try(body, fallback, after) {
      const { results, error } = await attempt(body);
      return error ? run(fallback) : [...results, ...(await run(after))];
    },
    async undo(ending, body, cleanup) {
      const { results, error } = await attempt(body);
      if (!error) return results;
      await run(cleanup);
      throw ending === "reject" ? new Reject("undone") : error;
    },
    async batch(site, ending, ...items) {
      const attempts = [];
      for (const item of items) attempts.push(await attempt(item));
      if (!attempts.some(({ error }) => error)) return attempts.flatMap(({ results }) => results);
      world.record("own", site);
      throw ending === "release" ? new Release({ delaySeconds: 0.01 }) : new Error("incomplete");
    },
    flaky(site) {
      if (!takeFailure(site)) return [];
      world.record("own", site);
      throw new Error("flaky");
    },
    async all(...branches) {
      const endings = await Promise.allSettled(branches.map(run));
      for (const { reason } of endings) if (reason) throw reason;
      return endings.flatMap(({ value }) => value);
    },
    group: async (...branches) => (await Promise.all(branches.map(run))).flat(),
    timeout: run,
    lock(name, body) {
      const held = (locks.get(name) ?? Promise.resolve()).then(() => run(body));
      locks.set(
        name,
        held.catch(() => {}),
      );
      return held;
    },
  };
  return run(job.program);
}
