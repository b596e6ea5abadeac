/** Test helpers: a fake server behind `fetch`, a fake clock, and fixtures that combine them with a client. */
import assert from "node:assert/strict";

import { Agent, Client } from "restante-agent";

export const AGENT = "agt_0190000000007000800000000000000a";
export const PERSON = { id: "opr_1", email: "ana@example.com" };
const BASE = "http://localhost:8000";
const AGENT_PATH = `/api/v1/agents/${AGENT}`;

export const problem = (status, slug, fields = {}, headers = {}) => ({
  status,
  headers: { "content-type": "application/problem+json", ...headers },
  body: { type: `/problems/${slug}`, title: slug, status, ...fields },
});

/** Throw what fetch throws when the connection breaks. */
export const networkFailure = () => {
  throw new TypeError("fetch failed");
};

/** A clock that jumps to the next timer whenever the event loop is idle. */
export class FakeClock {
  seconds = 1000;
  slept = [];
  #timers = new Set();

  now = () => this.seconds;
  wall = () => 1_800_000_000 + this.seconds;

  sleep(seconds, signal) {
    if (signal === undefined) this.slept.push(seconds);
    return new Promise((resolve) => {
      if (signal?.aborted) return resolve();
      const end = () => {
        signal?.removeEventListener("abort", end);
        if (this.#timers.delete(timer)) resolve();
      };
      const timer = { at: this.seconds + seconds, end };
      this.#timers.add(timer);
      signal?.addEventListener("abort", timer.end, { once: true });
      setImmediate(() => this.#advance());
    });
  }

  #advance() {
    const next = [...this.#timers].sort((a, b) => a.at - b.at)[0];
    if (!next || next.at === Infinity) return;
    this.seconds = Math.max(this.seconds, next.at);
    next.end();
    setImmediate(() => this.#advance());
  }
}

export class FakeInbox {
  rows = new Map();
  requests = [];
  claims = new Map();
  tokens = 0;
  head = 0;
  oldest = 0;
  epoch = "ep_1";
  nextPollMs = 1000;
  /** Hooks for tests: `before` may respond instead of the server, and `after` may replace its response. */
  before = () => null;
  after = (_request, reply) => reply;
  /** A long poll calls this instead of waiting. */
  whileWaiting = () => {};

  constructor(clock) {
    this.clock = clock;
  }

  publish(fields = {}) {
    this.head += 1;
    const event_id = `evt_${String(this.head).padStart(32, "0")}`;
    const event = { event_id, sequence_number: this.head, project: "demo", type: "note", payload: { n: this.head } };
    const counts = { attempts: 0, max_attempts: 5, ordering_key: null };
    this.rows.set(event_id, {
      event: { ...event, ...counts, ...fields },
      status: "pending",
      generation: 0,
      due: 0,
      effects: [],
      questions: [],
    });
    return event_id;
  }

  /** End the latest question of a row, as a person if `fields` is a decision. */
  answer(row, fields) {
    const { name, step, enclosing_steps, recipients, payload } = row.questions.at(-1);
    const byPerson = { result: { decision: fields, value: payload.proposal ?? null }, answered_by: PERSON };
    const answer = { event_id: "evt_q", status: "completed", result: null, answered_by: null, redriven: false };
    Object.assign(
      answer,
      { to: recipients[0], question: payload, step, enclosing_steps },
      typeof fields === "string" ? byPerson : fields,
    );
    row.event.answers = { ...row.event.answers, [name]: answer };
    row.due = 0;
  }

  row(eventId) {
    return this.rows.get(eventId);
  }

  count(suffix) {
    return this.requests.filter(({ path }) => path.endsWith(suffix)).length;
  }

  fetch = async (url, { method, headers, body, signal }) => {
    const { pathname: path, searchParams: query } = new URL(url);
    const form = path === "/oauth/token";
    const request = {
      method,
      path,
      query,
      headers,
      body: form ? body : body && JSON.parse(body),
      at: this.clock.now(),
      signal,
    };
    this.requests.push(request);
    const reply = this.after(request, this.before(request) ?? this.#respond(request));
    if (reply instanceof Response) return reply;
    const { status, headers: replyHeaders = {}, body: replyBody } = reply;
    const text = replyBody === null || typeof replyBody === "string" ? replyBody : JSON.stringify(replyBody);
    return new Response(status === 304 ? null : text, {
      status,
      headers: { "content-type": "application/json", ...replyHeaders },
    });
  };

  #respond({ method, path, query, headers, body }) {
    if (path === "/oauth/token") {
      this.tokens += 1;
      return ok({ access_token: `token-${this.tokens}`, token_type: "Bearer", expires_in: 600 });
    }
    if (!headers.authorization?.startsWith("Bearer token-")) return problem(401, "unauthenticated");
    const rest = path.slice(AGENT_PATH.length);
    if (rest === "/subscribe") return problem(403, "insufficient-scope", { required_scope: "agent:demo:read" });
    if (rest === "/inbox/claim") return body.resume ? this.#resume(body) : this.#claim(body);
    if (rest === "/inbox/claims") return ok({ events: this.#live(query.get("consumer")) });
    if (rest === "/inbox/release") return this.#releaseAll(body);
    if (rest === "/inbox/settle") return ok({ results: this.#settleAll(body) });
    if (rest === "/inbox/stats") return ok({ head: this.head, epoch: this.epoch });
    const [, eventId, operation] = /^\/inbox\/(evt_\w+)\/(\w+)$/.exec(rest) ?? [];
    if (eventId) return this.#settle(eventId, operation, body);
    if (method === "POST" && path === "/api/v1/events")
      return { status: 201, body: { events: [{ event_id: this.publish() }] } };
    return problem(404, "not-found");
  }

  gone(fields = {}) {
    const lost = { from: 1, to: this.oldest, count: this.oldest, unsettled: 1 };
    const details = { reason: "retention", oldest_cursor: this.oldest, head: this.head, epoch: this.epoch, lost };
    return problem(410, "cursor-gone", { ...details, ...fields, state_url: `${AGENT_PATH}/state` });
  }

  #claim(body) {
    const results = this.#settleAll(body);
    const settled = results.length ? { results } : {};
    if (body.epoch && (body.epoch !== this.epoch || body.after_cursor < this.oldest)) return this.gone(settled);
    const response = { ...settled, claim_id: body.claim_id, next_poll_ms: this.nextPollMs };
    if (this.claims.has(body.claim_id)) {
      const live = this.#live(body.consumer).filter(({ event_id }) =>
        this.claims.get(body.claim_id).includes(event_id),
      );
      return ok({ ...response, claimable: 0, events: live, ...(!live.length && { spent: true }) });
    }
    if (body.wait_seconds && !this.#claimable().length) this.whileWaiting();
    const candidates = this.#claimable();
    if (body.probe) candidates.sort((a, b) => (a.lastClaim ?? -1) - (b.lastClaim ?? -1));
    const claimed = candidates.slice(0, body.limit + (body.prefetch ?? 0));
    for (const row of claimed) {
      row.generation += 1;
      row.event.attempts += 1;
      Object.assign(row, {
        status: "claimed",
        consumer: body.consumer,
        claimId: body.claim_id,
        lastClaim: this.claims.size,
        deadline: this.clock.now() + body.lease_seconds,
      });
    }
    if (claimed.length)
      this.claims.set(
        body.claim_id,
        claimed.map(({ event }) => event.event_id),
      );
    const claimable = results.length ? 0 : this.#claimable().length; // The lowest bound that the server may report.
    return ok({ ...response, claimable, events: claimed.map((row) => this.#serialize(row)) });
  }

  #resume({ resume: { claim_id, events }, lease_seconds }) {
    this.#runTimers();
    const rows = [...this.rows.values()].filter((row) => row.claimId === claim_id);
    for (const row of rows.filter(({ status, endedAs }) => status === "pending" && endedAs === "lease_expired")) {
      if (events.some(({ event_id }) => event_id === row.event.event_id)) {
        Object.assign(row, {
          status: "claimed",
          generation: row.generation + 1,
          deadline: this.clock.now() + lease_seconds,
        });
      } else {
        row.event.attempts -= 1;
        row.endedAs = "released";
      }
    }
    return ok({
      claim_id,
      events: rows.filter(({ status }) => status === "claimed").map((row) => this.#serialize(row)),
    });
  }

  #claimable() {
    this.#runTimers();
    return [...this.rows.values()].filter(({ status, due }) => status === "pending" && due <= this.clock.now());
  }

  #runTimers() {
    for (const row of this.rows.values()) {
      if (row.status === "claimed" && row.deadline <= this.clock.now())
        Object.assign(row, { status: "pending", endedAs: "lease_expired" });
    }
  }

  #live(consumer) {
    this.#runTimers();
    const held = [...this.rows.values()].filter((row) => row.status === "claimed" && row.consumer === consumer);
    return held.map((row) => this.#serialize(row));
  }

  #releaseAll({ consumer }) {
    const held = [...this.rows.values()].filter((row) => row.status === "claimed" && row.consumer === consumer);
    for (const row of held) Object.assign(row, { status: "pending", endedAs: "released" });
    return ok({ released: held.length });
  }

  #settleAll(request) {
    return ["ack", "release", "reject", "renew"].flatMap((operation) =>
      (request[operation] ?? []).map((item) => {
        const { status, body } = this.#settle(item.event_id, operation, item);
        return { event_id: item.event_id, ...(status === 200 ? body : { problem: body }) };
      }),
    );
  }

  #settle(eventId, operation, body) {
    const row = this.rows.get(eventId);
    this.#runTimers();
    const isCurrent = body.claim_generation === row.generation;
    if (row.status === "completed" && operation === "ack" && isCurrent)
      return ok({ event_id: eventId, status: "completed" });
    if (row.status !== "claimed" || !isCurrent) {
      const claimed = body.claim_generation ? "reclaimed" : "never_claimed";
      const reason = { pending: row.endedAs, claimed }[row.status] ?? row.status;
      return problem(409, "stale-claim", { reason, current_generation: row.generation });
    }
    row.effects.push(operation);
    if (operation === "renew") {
      const seconds = body.lease_seconds ?? row.deadline - this.clock.now();
      row.deadline = this.clock.now() + seconds;
      row.progress = body.progress ?? row.progress;
      const renewed = { lease_remaining_ms: seconds * 1000, cancel_requested: Boolean(row.cancel) };
      const steps = body.step ? [body.step] : body.steps;
      if (!steps) return ok(renewed);
      for (const { name, result } of steps) row.event.steps = { [name]: result, ...row.event.steps };
      Object.assign(row.event, { attempts: 1, saved_generation: row.generation });
      return ok({ ...renewed, attempts: 1, max_attempts: row.event.max_attempts });
    }
    const status = { ack: "completed", reject: "quarantined", release: "pending" }[operation];
    Object.assign(row, { status, result: body.result, error: body.error, reason: body.reason, endedAs: "released" });
    if (operation === "release" && !body.error) row.event.attempts -= 1;
    row.due = body.ask ? Infinity : this.clock.now() + (body.delay_seconds ?? 0);
    if (body.ask) {
      row.questions.push(body.ask);
      row.event.saved_generation = row.generation;
    }
    return ok({ event_id: eventId, status });
  }

  #serialize({ event, status, generation, deadline }) {
    const left = Math.max(0, Math.round((deadline - this.clock.now()) * 1000));
    return {
      ...event,
      status,
      claim_generation: generation,
      lease_remaining_ms: left,
      fence: null,
      future_field: true,
    };
  }
}

export const ok = (body) => ({ status: 200, body });

/** Return {clock, inbox, client, state}. `options` are passed to the client. */
export function createFixture(options = {}) {
  const clock = new FakeClock();
  const inbox = new FakeInbox(clock);
  const state = options.state ?? new MemoryState();
  const client = new Client({
    baseUrl: BASE,
    clientId: AGENT,
    clientSecret: "s3cret-of-tests",
    fetch: inbox.fetch,
    clock,
    random: () => 0.5,
    ...options,
    state,
  });
  return { clock, inbox, client, state };
}

/** Import an internal module of the package. */
export const importLib = (name) => import(new URL(`lib/${name}.js`, process.env.PACKAGE_URL));

const { MemoryState } = await importLib("state");

/** Return a log that collects warnings and errors. */
export function recordingLog() {
  const warnings = [];
  return { warnings, info() {}, warn: (text) => warnings.push(text), error: (text) => warnings.push(text) };
}

/** Run an agent until the inbox is empty. Returns {summary, log}. */
export async function runUntilEmpty({ client }, handler, options = {}) {
  const log = recordingLog();
  const agent = new Agent(client, handler, { stream: false, log, ...options });
  return { summary: await agent.run({ untilEmpty: true, handleSignals: false }), log };
}

/** Return the bodies of the requests whose last path segment is `operation`. */
export const requestBodies = (inbox, operation) =>
  inbox.requests.filter(({ path }) => path.endsWith(`/${operation}`)).map(({ body }) => body);

/** Return the acks, releases or rejects in a request, whether it is a claim, a batch or for a single event. */
export const settlementsIn = ({ path, body }, operation) =>
  path.includes("/evt_") && path.endsWith(`/${operation}`) ? [body] : (body?.[operation] ?? []);

/** Return all acks, releases or rejects that were sent. */
export const settlements = (inbox, operation) => inbox.requests.flatMap((request) => settlementsIn(request, operation));

/** Return a client on the system clock. `machine` moves Date.now and the server's clock, but never performance.now. */
export function createSuspendFixture(t) {
  const realNow = Date.now;
  const machine = { wall: 0, server: 0, hangs: false };
  machine.suspend = (seconds) => Object.assign(machine, { wall: seconds, server: seconds });
  t.mock.method(Date, "now", () => realNow() + machine.wall * 1000);
  const inbox = new FakeInbox({ now: () => performance.now() / 1000 + machine.server });
  const hang = (signal) => new Promise((_, reject) => signal.addEventListener("abort", () => reject(signal.reason)));
  const fetch = (url, init) => (machine.hangs ? hang(init.signal) : inbox.fetch(url, init));
  const client = new Client({
    baseUrl: "http://localhost:8000",
    clientId: AGENT,
    clientSecret: "s",
    state: "memory",
    fetch,
  });
  return { machine, inbox, client };
}

export const HOUR = 3600;
export const mustNotRun = () => assert.fail("The function must not run.");
export const stoppedBy = (reason) => ({ name: "Stopped", reason });

/** Return a fixture with one event, and that event's row. */
export function createJob(fixture = createFixture()) {
  return { ...fixture, row: fixture.inbox.row(fixture.inbox.publish()) };
}

/** Run `handler` once, and then stop the agent. Rethrows a failed assertion, and returns the warnings. */
export async function runOnce({ client }, handler, options = {}) {
  const log = recordingLog();
  let failure;
  const handle = async (delivery) => {
    try {
      return await handler(delivery, agent);
    } catch (error) {
      if (error instanceof assert.AssertionError) failure = error;
      throw error;
    } finally {
      agent.stop();
    }
  };
  const agent = new Agent(client, handle, { stream: false, log, drainSeconds: HOUR, ...options });
  await agent.run({ handleSignals: false });
  if (failure) throw failure;
  return log.warnings;
}
