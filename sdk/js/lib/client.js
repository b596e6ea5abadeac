/** The API client, with one method per endpoint. types/client.d.ts documents parameters, results and errors. */
import { ask, waitForResult } from "./ask.js";
import { ClientCore } from "./core.js";
import { NotificationStream } from "./stream.js";
import { isObject, omitNulls, randomId } from "./encoding.js";
import { ConfigurationError, InvalidScope, NotFound, StaleClaim, UnexpectedResponse } from "./errors.js";
import { errorFromProblem, parseBody } from "./http.js";
import { platform } from "./platform.js";
import { addEventFields, parsePublishArguments, toPublication, toQuestion } from "./publication.js";
import { syncMemory } from "./sync.js";

const EVENTS_PATH = "/api/v1/events";
const ASSIGNMENTS_PATH = "/api/v1/assignments";
const ROOMS_PATH = "/api/v1/rooms";
const SCHEDULES_PATH = "/api/v1/schedules";
/** A release that asks needs two scopes in its event's project, which only the server knows. */
const ASK_SCOPE = "granted";
const LIST_PAGE_SIZE = 100;

export class Client {
  constructor(options) {
    this.core = options instanceof ClientCore ? options : ClientCore.fromOptions(options);
  }

  static fromEnvironment(options = {}) {
    const env = platform.environment();
    const names = ["RESTANTE_URL", "RESTANTE_CLIENT_ID", "RESTANTE_CLIENT_SECRET"];
    const missing = names.filter((name) => !env[name]);
    if (missing.length) {
      throw new ConfigurationError(
        `Set ${missing.join(", ")} in the environment. For the demo server, run \`source instance/demo-agent.env\`.`,
      );
    }
    const [url, clientId, clientSecret] = names.map((name) => env[name]);
    return new Client({ url, clientId, clientSecret, ...options });
  }

  with(options) {
    return new Client(this.core.with(options));
  }

  get agentId() {
    return this.core.agentId;
  }

  get serverVersion() {
    return this.core.server.version;
  }

  forgetTokens() {
    this.core.tokens.clear();
  }

  close() {
    return this.core.store.close();
  }

  // Reading the inbox

  async read({ projects, if_none_match: etag, ...query } = {}) {
    const response = await this.core.request("GET", `${this.core.agentPath}/inbox`, {
      query: { ...query, projects },
      headers: etag === undefined ? {} : { "if-none-match": etag },
      waitSeconds: query.wait_seconds ?? 0,
      expects: "events",
    });
    return response.status === 304 ? null : { ...parseBody(response), etag: response.headers.get("etag") };
  }

  async event(eventId) {
    return this.core.json("GET", `${this.core.agentPath}/inbox/${segment(eventId, "event_id")}`);
  }

  async stats() {
    return this.core.json("GET", `${this.core.agentPath}/inbox/stats`, { expects: "head" });
  }

  async state({ url, limit, page_token } = {}) {
    const path = url ? sameOriginPath(url, this.core.baseUrl) : `${this.core.agentPath}/state`;
    return this.core.json("GET", path, { query: { limit, page_token }, expects: page_token ? "memory" : "cursor" });
  }

  async subscribe({ after_cursor, signal, silenceSeconds = 75 } = {}) {
    const core = this.core.with({ readSeconds: silenceSeconds });
    const { stream } = await core.request("GET", `${core.agentPath}/subscribe`, {
      query: { after_cursor },
      headers: { accept: "text/event-stream" },
      stream: true,
      signal,
    });
    return new NotificationStream(stream, { clock: core.clock, silenceSeconds });
  }

  // Claiming and settling

  async claim({ claim_id, ...fields } = {}) {
    const waitSeconds = fields.wait_seconds ?? 0;
    const body = omitNulls({ limit: 10, ...fields, claim_id: claim_id ?? randomId() });
    const path = `${this.core.agentPath}/inbox/claim`;
    const response = await this.core.request("POST", path, { ...withQuestions(body), waitSeconds, expects: "events" });
    const claim = parseBody(response);
    if (claim.results) claim.results = parseResults(claim.results);
    // A long poll claims just before it responds. The end of the wait bounds that instant, because the response may be
    // read much later, after a suspend.
    return { ...claim, sent_at: Math.min(response.receivedAt, response.sentAt + waitSeconds) };
  }

  async resume(claimId, held = {}, { running, failed, consumer, lease_seconds } = {}) {
    const events = Object.entries(held).map(([event_id, claim_generation]) => ({ event_id, claim_generation }));
    const runs = { running, failed: failed && Object.entries(failed).map(([event_id, error]) => ({ event_id, error })) };
    return this.claim({ claim_id: claimId, resume: { claim_id: claimId, events, ...runs }, consumer, lease_seconds });
  }

  async claims({ consumer } = {}) {
    let result = { events: [] };
    do {
      const query = { consumer, page_token: result.next_page_token };
      const response = await this.core.request("GET", `${this.core.agentPath}/inbox/claims`, {
        query,
        expects: "events",
      });
      const page = parseBody(response);
      result = { ...page, events: [...result.events, ...page.events], sent_at: result.sent_at ?? response.sentAt };
    } while (result.next_page_token);
    return result;
  }

  async renew(eventId, generation, { lease_seconds, progress, run } = {}) {
    const { path, body } = leaseRequest(this.core, "renew", eventId, generation, { lease_seconds, progress, run });
    const response = await this.core.request("POST", path, { body, expects: "lease_remaining_ms" });
    return { ...parseBody(response), sent_at: response.sentAt };
  }

  async ack(eventId, generation, { result, run } = {}) {
    const { path, body } = leaseRequest(this.core, "ack", eventId, generation, { result, run });
    return this.core.json("POST", path, { body, expects: "event_id", probeOn413: true });
  }

  async release(eventId, generation, { delay_seconds, error, outage, ask, run } = {}) {
    const fields = { delay_seconds, error, outage, ask: ask && toQuestion(ask), run };
    const { path, body } = leaseRequest(this.core, "release", eventId, generation, fields);
    return this.core
      .json("POST", path, { body, expects: "status", scope: ask ? ASK_SCOPE : null })
      .catch(recoverLostResponse("released", { status: "pending", not_before: null }));
  }

  async reject(eventId, generation, { reason, run }) {
    const { path, body } = leaseRequest(this.core, "reject", eventId, generation, { reason, run });
    return this.core
      .json("POST", path, { body, expects: "status" })
      .catch(recoverLostResponse("quarantined", { status: "quarantined" }));
  }

  async settle(settlements) {
    const { results } = await this.core.json("POST", `${this.core.agentPath}/inbox/settle`, withQuestions(settlements));
    return parseResults(results);
  }

  async turn(parts, { projects = [], idempotencyKey } = {}) {
    const publish = parts.publish && (await withDefaults(this.core, [parts.publish].flat().map(toPublication)));
    const body = publish ? { ...parts, publish } : parts;
    const response = await this.core.request("POST", `${this.core.agentPath}/inbox/turn`, {
      headers: { "idempotency-key": idempotencyKey ?? randomId() },
      scope: turnScope(body, projects),
      ...withQuestions(body),
      probeOn413: true,
    });
    return { ...parseBody(response), replayed: isReplayed(response) };
  }

  async releaseAll({ consumer }) {
    return this.core.json("POST", `${this.core.agentPath}/inbox/release`, { body: { consumer } });
  }

  async commit({ through_cursor, epoch }) {
    return this.core.json("POST", `${this.core.agentPath}/inbox/commit`, {
      body: omitNulls({ through_cursor, epoch }),
    });
  }

  // Publishing

  async publish(...args) {
    return sendPublish(this.core, EVENTS_PATH, parsePublishArguments(...args));
  }

  async publishTo(agentId, publication, options) {
    return sendPublish(this.core, `${agentPath(agentId)}/events`, parsePublishArguments(publication, options));
  }

  async receipt(eventId, options) {
    return getOutcome(this.core, `${EVENTS_PATH}/${segment(eventId, "event_id")}`, "status", options);
  }

  async receipts(query) {
    return this.core.json("GET", EVENTS_PATH, { query });
  }

  async cancel(eventId, { reason, project }) {
    const scope = publishScope(project);
    return this.core.json("POST", `${EVENTS_PATH}/${segment(eventId, "event_id")}/cancel`, { body: { reason }, scope });
  }

  // Asking other agents

  async agents({ project, capability } = {}) {
    const scope = await fetchPublishScope(this.core, project);
    return listAll(this.core, "/api/v1/agents", "agents", { query: { project, capability }, scope });
  }

  async ask(to, payload, options) {
    return ask(this, to, payload, options);
  }

  async waitForResult(eventId, options) {
    segment(eventId, "event_id");
    return waitForResult(this, eventId, options);
  }

  // Assignments

  async assign(assignment, options) {
    const [body] = await withDefaults(this.core, [assignment]);
    return create(this.core, ASSIGNMENTS_PATH, body, "assignment_id", publishScope(body.project), options);
  }

  async assignment(assignmentId, options) {
    return getOutcome(this.core, assignmentPath(assignmentId), "assignment_id", options);
  }

  async cancelAssignment(assignmentId, { reason, project }) {
    const scope = await fetchPublishScope(this.core, project);
    const path = `${assignmentPath(assignmentId)}/cancel`;
    return this.core.json("POST", path, { body: { reason }, scope, expects: "assignment_id" });
  }

  // Rooms

  async createRoom({ members = [], ...room }, options) {
    const project = room.project ?? (await getDefaultProject(this.core));
    return create(this.core, ROOMS_PATH, { ...room, project, members }, "room_id", publishScope(project), options);
  }

  async rooms() {
    return listAll(this.core, ROOMS_PATH, "rooms");
  }

  async room(roomId) {
    return this.core.json("GET", roomPath(roomId), { expects: "room_id" });
  }

  async addRoomMember(roomId, agent, options) {
    return changeMember(this.core, "PUT", roomId, agent, options);
  }

  async removeRoomMember(roomId, agent, options) {
    return changeMember(this.core, "DELETE", roomId, agent, options);
  }

  async post(roomId, content, { project, causation_id, ...options } = {}) {
    const body = omitNulls({ content, causation_id: causation_id ?? this.core.causationId });
    const scope = await fetchPublishScope(this.core, project);
    return create(this.core, `${roomPath(roomId)}/posts`, body, "post_id", scope, options);
  }

  async posts(roomId, { after, limit } = {}) {
    return this.core.json("GET", `${roomPath(roomId)}/posts`, { query: { after, limit }, expects: "posts" });
  }

  // Schedules

  async createSchedule({ event, ...schedule }, options) {
    const project = event.project ?? (await getDefaultProject(this.core, [event]));
    const body = omitNulls({ ...schedule, event: { ...toPublication(event), project } });
    return create(this.core, SCHEDULES_PATH, body, "schedule_id", publishScope(project), options);
  }

  async schedules({ project } = {}) {
    const scope = await fetchPublishScope(this.core, project, { optional: true });
    return listAll(this.core, SCHEDULES_PATH, "schedules", { scope });
  }

  async schedule(scheduleId, options) {
    return requestSchedule(this.core, "GET", scheduleId, undefined, options);
  }

  async updateSchedule(scheduleId, { event, ...changes }, { project } = {}) {
    if (event) {
      changes.event = { ...toPublication(event), project: event.project ?? project ?? (await getDefaultProject(this.core, [event])) };
      // A move needs the scopes of both projects.
      project = event.project && event.project !== project ? undefined : changes.event.project;
    }
    return requestSchedule(this.core, "PATCH", scheduleId, omitNulls(changes), { project });
  }

  async pauseSchedule(scheduleId, options) {
    return requestSchedule(this.core, "PATCH", scheduleId, { paused: true }, options);
  }

  async resumeSchedule(scheduleId, options) {
    return requestSchedule(this.core, "PATCH", scheduleId, { paused: false }, options);
  }

  async deleteSchedule(scheduleId, options) {
    return requestSchedule(this.core, "DELETE", scheduleId, undefined, options).catch((error) => {
      // An earlier attempt has deleted the schedule, and its response was lost.
      if (error instanceof NotFound && error.retried) return { schedule_id: scheduleId, deleted: true };
      throw error;
    });
  }

  // Memory

  async memoryGet(project, key) {
    return this.core.json("GET", memoryPath(this.core, project, key));
  }

  async memoryPut(project, key, value, options) {
    return writeMemory(this.core, "PUT", project, key, { value }, options);
  }

  async memoryPatch(project, key, merge, options) {
    return writeMemory(this.core, "PATCH", project, key, { merge }, options);
  }

  async memoryDelete(project, key, options) {
    return writeMemory(this.core, "DELETE", project, key, undefined, options);
  }

  async memoryList(query) {
    return this.core.json("GET", `${this.core.agentPath}/memory`, { query, expects: "entries" });
  }

  catchUp(view) {
    return syncMemory(this, view);
  }
}

/** Return the results of a batch of settlements, each with its problem as an `error`, or null if it succeeded. */
export function parseResults(results) {
  if (!Array.isArray(results)) throw new UnexpectedResponse('The response has no "results" array.');
  return results.map((result) => {
    const { problem } = result;
    const error = isObject(problem) ? errorFromProblem(problem, { status: problem.status ?? 409 }) : null;
    return { ...result, error };
  });
}

/** Return the request options for a body with settlements: the body, and the scope if one of its releases asks. */
function withQuestions(body) {
  if (!body?.release?.some?.((item) => item?.ask)) return { body };
  const release = body.release.map((item) => (item?.ask ? { ...item, ask: toQuestion(item.ask) } : item));
  return { body: { ...body, release }, scope: ASK_SCOPE };
}

/** Return the token scope that a turn needs, or null if the default scope is enough. */
function turnScope({ memory = [], publish = [] }, projects) {
  if (!memory.length && !publish.length) return null;
  return joinScopes([
    ...projects.map((project) => `agent:${project}:claim`),
    ...memory.map(({ project }) => `agent:${project}:memory`),
    ...publish.map(({ project }) => `agent:${project}:publish`),
  ]);
}

const joinScopes = (scopes) => [...new Set(scopes)].sort().join(" ");

const leaseRequest = (core, operation, eventId, generation, fields) => ({
  path: `${core.agentPath}/inbox/${segment(eventId, "event_id")}/${operation}`,
  body: omitNulls({ claim_generation: generation, ...fields }),
});

/**
 * Return an error handler that turns a retry's StaleClaim with `reason` into `response`. Only the lease holder can
 * settle a generation, so an earlier attempt succeeded and its response was lost.
 */
const recoverLostResponse = (reason, response) => (error) => {
  if (error instanceof StaleClaim && error.retried && error.reason === reason) return response;
  throw error;
};

/** Return the publications, with the field `name` set to `value` on those that lack it. */
export const fillIn = (publications, name, value) =>
  publications.map((item) => (isObject(item) && value !== null ? { ...item, [name]: item[name] ?? value } : item));

/** Return the publications or assignments with the default `causation_id` and `project`. */
async function withDefaults(core, publications) {
  const withCause = fillIn(publications, "causation_id", core.causationId);
  if (publications.every(({ project }) => project != null)) return withCause;
  return fillIn(withCause, "project", await getDefaultProject(core, publications));
}

/** Return the client's only project, or else the only one of the recipients. It is cached. */
async function getDefaultProject(core, publications = []) {
  const names = publications.flatMap((item) => (item.project == null ? (item.recipients ?? item.to ?? []) : []));
  const findCached = () => {
    const found = [...new Set(names.map((name) => core.server.projectsByRecipient.get(name)))];
    return core.server.defaultProject ?? (found.length === 1 && found[0]);
  };
  if (findCached()) return findCached();
  const remedy = "Set `project` on the publication.";
  const projects = await fetchPublishableProjects(core, "The event does not name a project.", remedy);
  if (projects.length === 1) return (core.server.defaultProject = projects[0]);
  const scope = joinScopes(projects.map(publishScope));
  for (const agent of names.length ? await listAll(core, "/api/v1/agents", "agents", { scope }) : []) {
    const only = agent.projects.length === 1 ? agent.projects[0] : null;
    core.server.projectsByRecipient.set(agent.name, only).set(agent.agent_id, only);
  }
  if (findCached()) return findCached();
  throw new ConfigurationError(
    `The event does not name a project, and ${core.credentials.principalId} is allowed to publish in several projects: ${projects.slice(0, 10).join(", ")}. ${remedy}`,
  );
}

const publishScope = (project) => (project ? `agent:${project}:publish` : null);

/** Return the publish scope of `project`, or else of all projects in which the client may publish. */
async function fetchPublishScope(core, project, options) {
  if (project || !core.requestsScopes) return publishScope(project);
  const projects = await fetchPublishableProjects(core, "No project was given.", "Pass the `project` option.", options);
  return joinScopes(projects.map(publishScope)) || null;
}

/**
 * Return the projects in which the client may publish. Throws if there are none, unless `optional` is set. `reason` and
 * `remedy` enclose an error's message.
 */
async function fetchPublishableProjects(core, reason, remedy, { optional = false } = {}) {
  const { projects } = await core.json("GET", "/api/v1/publishable-projects", { expects: "projects" }).catch((error) => {
    if (!(error instanceof InvalidScope)) throw error;
    throw new ConfigurationError(
      `${reason} The default project cannot be looked up, because this agent has no read or claim scope. ${remedy}`,
    );
  });
  if (projects.length || optional) return projects;
  throw new ConfigurationError(
    `${core.credentials.principalId} may not publish in any project. Ask an administrator for the publish scope.`,
  );
}

async function sendPublish(core, path, { content, idempotencyKey }) {
  const key = idempotencyKey ?? randomId();
  // The header's key compares the whole body. The field ignores `causation_id`, so the handlers of two events can still
  // publish the same message only once.
  const getsCause = core.causationId !== null && !Array.isArray(content) && content.causation_id == null;
  const usesField = getsCause && idempotencyKey != null && content.idempotency_key == null;
  const publications = await withDefaults(core, usesField ? [{ ...content, idempotency_key: key }] : [content].flat());
  const response = await core.request("POST", path, {
    body: Array.isArray(content) ? { events: publications } : publications[0],
    headers: { "idempotency-key": usesField ? randomId() : key },
    scope: joinScopes(publications.map(({ project }) => `agent:${project}:publish`)), // Not in the default scope.
    expects: "events",
  });
  return addEventFields({ ...parseBody(response), replayed: isReplayed(response), idempotency_key: key });
}

function create(core, path, body, expects, scope, { idempotencyKey } = {}) {
  return core.json("POST", path, { body, headers: { "idempotency-key": idempotencyKey ?? randomId() }, scope, expects });
}

/** Get a receipt or an assignment. The publish scope covers both, so an agent needs no read scope with `project`. */
function getOutcome(core, path, expects, { wait_seconds, project, signal } = {}) {
  const options = { query: { wait_seconds }, waitSeconds: wait_seconds ?? 0, scope: publishScope(project), expects };
  return core.json("GET", path, { ...options, signal });
}

/** Return the items in the field `name` of all pages. */
async function listAll(core, path, name, { query, scope } = {}) {
  const items = [];
  let page = {};
  do {
    const pageQuery = { ...query, limit: LIST_PAGE_SIZE, page_token: page.next_page_token };
    page = await core.json("GET", path, { query: pageQuery, scope, expects: name });
    items.push(...page[name]);
  } while (page.next_page_token);
  return items;
}

async function changeMember(core, method, roomId, agent, { project } = {}) {
  const path = `${roomPath(roomId)}/members/${segment(agent, "agent")}`;
  return core.json(method, path, { scope: await fetchPublishScope(core, project), expects: "room_id" });
}

async function requestSchedule(core, method, scheduleId, body, { project } = {}) {
  const path = `${SCHEDULES_PATH}/${segment(scheduleId, "schedule_id")}`;
  // A creator that has lost its publish scopes can still read and delete its schedules.
  const scope = await fetchPublishScope(core, project, { optional: method !== "PATCH" });
  return core.json(method, path, { body, scope, expects: "schedule_id" });
}

const assignmentPath = (assignmentId) => `${ASSIGNMENTS_PATH}/${segment(assignmentId, "assignment_id")}`;
const roomPath = (roomId) => `${ROOMS_PATH}/${segment(roomId, "room_id")}`;

const isReplayed = (response) => response.headers.get("idempotency-replayed")?.toLowerCase() === "true";

function writeMemory(core, method, project, key, body, { if_version: version, agent_id: agentId, notify } = {}) {
  const isOwnMemory = ["me", core.credentials.principalId].includes(agentId ?? core.agentId);
  const condition = version ? { "if-match": `"${version}"` } : { "if-none-match": "*" };
  return core.json(method, memoryPath(core, project, key, agentId), {
    query: notify ? { notify: "true" } : {},
    body,
    headers: version === undefined ? {} : condition,
    expects: "version",
    // The response includes the value only if the token may read it.
    scope: isOwnMemory ? `agent:${project}:memory agent:${project}:read?` : `agent:${project}:peer_memory`,
  });
}

const agentPath = (agentId) => `/api/v1/agents/${segment(agentId, "agent_id")}`;

const memoryPath = (core, project, key, agentId) =>
  `${agentId ? agentPath(agentId) : core.agentPath}/memory/${segment(project, "project")}/${segment(key, "key")}`;

/** Encode one path segment. Throws for values that would make the path point to another resource. */
function segment(value, name) {
  if (isObject(value) && name in value) {
    throw new ConfigurationError(`${name} must be a string, not an object. Pass its ${name} property.`);
  }
  if (typeof value !== "string" || ["", ".", ".."].includes(value)) {
    throw new ConfigurationError(`${name} must not be ${JSON.stringify(value)}.`);
  }
  return encodeURIComponent(value);
}

/** Return the path and query of a link from the server. Throws for another origin, which must never get a token. */
function sameOriginPath(link, baseUrl) {
  const url = new URL(link, baseUrl);
  if (url.origin !== baseUrl)
    throw new UnexpectedResponse(`The server linked to another origin: ${JSON.stringify(link)}.`);
  return url.pathname + url.search;
}
