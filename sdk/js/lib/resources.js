/** The client's resources. Each export becomes the property of the same name, such as `client.rooms`. */
import { randomId } from "./encoding.js";
import { ConfigurationError, NotFound, UnexpectedResponse } from "./errors.js";
import { parseBody } from "./http.js";
import { listEventProjects, toBatchFields } from "./lease_arguments.js";
import { checkNames, toFields } from "./options.js";
import { toMessage, toPublication } from "./publication.js";
import * as requests from "./requests.js";

/**
 * @import { ClientCore } from "./core.js"
 * @import { Client, JsonObject, RequestOptions } from "./types.js"
 */

const { asList, DEFAULT_PROJECT, fillIn, joinScopes, listAll, namedScope, projectScope, publishScope, segment } =
  requests;

const eventPath = (eventId) => `/api/v1/events/${segment(eventId, "event_id")}`;
const assignmentPath = (assignmentId) => `/api/v1/assignments/${segment(assignmentId, "assignment_id")}`;
const roomPath = (roomId) => `/api/v1/rooms/${segment(roomId, "room_id")}`;
const memberPath = (roomId, agent) => `${roomPath(roomId)}/members/${segment(agent, "agent")}`;
const callbackScope = (project) => namedScope(project, "callback");

/** @type {(core: ClientCore) => Client["events"]} */
export const events = (core) => ({
  list: (query) => readPage(core, query),
  listIfChanged: (etag, query) => readPage(core, query, etag),
  get: async (eventId) => core.json("GET", `${core.agentPath}/inbox/${segment(eventId, "event_id")}`),
  async cancel(eventId, options) {
    const { project, reason } = checkNames("After the ID, cancel", ["reason", "project"], options);
    return core.json("POST", `${eventPath(eventId)}/cancel`, { body: { reason }, scope: namedScope(project) });
  },
});

/** @type {(core: ClientCore) => Client["inbox"]} */
export const inbox = (core) => ({
  stats: async () => core.json("GET", `${core.agentPath}/inbox/stats`, { expects: "head" }),
  commit: async (throughCursor, options) =>
    core.json("POST", `${core.agentPath}/inbox/commit`, { body: toFields({ ...options, throughCursor }) }),
  async state(options) {
    const { url, ...query } = toFields(options);
    const path = url ? sameOriginPath(url, core.baseUrl) : `${core.agentPath}/state`;
    return core.json("GET", path, { query, expects: query.page_token ? "memory" : "cursor" });
  },
});

/** @type {(core: ClientCore, client: Client) => Client["leases"]} */
export const leases = (core, client) => ({
  list: async (query) =>
    asList({ events: await listAll(core, `${core.agentPath}/inbox/claims`, "events", { query }) }, "events"),
  releaseAll: async (options) => core.json("POST", `${core.agentPath}/inbox/release`, { body: toFields(options) }),
  async resume(claimId, held = {}, { running, failed, ...options } = {}) {
    const events = Object.entries(held).map(([eventId, claimGeneration]) => ({ eventId, claimGeneration }));
    const failures = failed && Object.entries(failed).map(([eventId, error]) => ({ eventId, error }));
    return client.claim({ ...options, claimId, resume: { claimId, events, running, failed: failures } });
  },
  async settle(settlements) {
    const { results } = await core.json(
      "POST",
      `${core.agentPath}/inbox/settle`,
      requests.withQuestions(toBatchFields(settlements)),
    );
    return requests.parseResults(results);
  },
  async turn(parts, options) {
    const { projects, idempotency_key: key = randomId(), ...body } = { ...toBatchFields(parts), ...toFields(options) };
    const eventProjects = listEventProjects(parts);
    const project = eventProjects.length === 1 ? eventProjects[0] : core.eventProject;
    body.publish &&= fillIn(requests.withCause(core, [body.publish].flat().map(toPublication)), "project", project);
    body.memory &&= fillIn(body.memory.map(toMemoryWrite), "project", project);
    const response = await core.request("POST", `${core.agentPath}/inbox/turn`, {
      headers: { "idempotency-key": key },
      scope: turnScope(body, projects),
      ...requests.withQuestions(body),
      probeOn413: true,
    });
    return { ...parseBody(response), replayed: requests.isReplayed(response) };
  },
});

/** @type {(core: ClientCore) => Client["receipts"]} */
export const receipts = (core) => ({
  get: async (eventId, options) => getOutcome(core, eventPath(eventId), "status", options),
  list: (query) => readList(core, "/api/v1/events", "events", query),
});

/** @type {(core: ClientCore) => Client["agents"]} */
export const agents = (core) => ({
  list: async (query) => listAll(core, "/api/v1/agents", "agents", { query, scope: namedScope(query?.project) }),
});

/** @type {(core: ClientCore) => Client["assignments"]} */
export const assignments = (core) => ({
  async create(payload, options) {
    const [body] = requests.withCause(core, [{ ...toFields(options), payload }]);
    return create(core, "/api/v1/assignments", body, "assignment_id", publishScope(body.project));
  },
  get: async (assignmentId, options) => getOutcome(core, assignmentPath(assignmentId), "assignment_id", options),
  cancel: async (assignmentId, { reason, ...options } = {}) =>
    requestInProject(core, "POST", `${assignmentPath(assignmentId)}/cancel`, options, {
      body: { reason },
      expects: "assignment_id",
    }),
});

/** @type {(core: ClientCore) => Client["rooms"]} */
export const rooms = (core) => ({
  async create(name, members = [], options) {
    const { project, ...fields } = toFields(options);
    return create(core, "/api/v1/rooms", { ...fields, name, project, members }, "room_id", publishScope(project));
  },
  list: () => listAll(core, "/api/v1/rooms", "rooms"),
  get: async (roomId) => core.json("GET", roomPath(roomId), { expects: "room_id" }),
  addMember: async (roomId, agent, options) =>
    requestInProject(core, "PUT", memberPath(roomId, agent), options, { expects: "room_id" }),
  removeMember: async (roomId, agent, options) =>
    requestInProject(core, "DELETE", memberPath(roomId, agent), options, { expects: "room_id" }),
  async post(roomId, content, options) {
    const { project, ...fields } = toFields(options);
    const body = { causation_id: core.causationId ?? undefined, ...fields, content };
    return create(core, `${roomPath(roomId)}/posts`, body, "post_id", namedScope(project));
  },
  listPosts: async (roomId, query) => readList(core, `${roomPath(roomId)}/posts`, "posts", query),
});

/** @type {(core: ClientCore) => Client["schedules"]} */
export const schedules = (core) => ({
  async put(name, cron, event, options) {
    const body = { ...toFields(options), cron, event: toRecurringEvent("put", event) };
    return requestSchedule(core, "PUT", name, {}, body);
  },
  async create(name, cron, event, options) {
    const body = { ...toFields(options), name, cron, event: toRecurringEvent("create", event) };
    return create(core, "/api/v1/schedules", body, "schedule_id", publishScope(body.event.project));
  },
  async list({ project, ...query } = {}) {
    const scope = namedScope(project);
    return listAll(core, "/api/v1/schedules", "schedules", { query, scope });
  },
  get: (scheduleId, options) => requestSchedule(core, "GET", scheduleId, options),
  async update(scheduleId, options) {
    let { event, project, ...changes } = toFields(options);
    if (event) {
      changes.event = toMessage(event);
      // A move needs the scopes of both projects.
      if (event.project && event.project !== project) project = undefined;
    }
    return requestSchedule(core, "PATCH", scheduleId, { project }, changes);
  },
  pause: (scheduleId, options) => requestSchedule(core, "PATCH", scheduleId, options, { paused: true }),
  resume: (scheduleId, options) => requestSchedule(core, "PATCH", scheduleId, options, { paused: false }),
  delete: (scheduleId, options) =>
    requestSchedule(core, "DELETE", scheduleId, options).catch(
      recoverDeletion({ schedule_id: scheduleId, deleted: true }),
    ),
});

/** @type {(core: ClientCore) => Client["callbacks"]} */
export const callbacks = (core) => ({
  async create(url, secret, options) {
    const fields = toFields(options);
    const scope = joinScopes([fields.projects].flat().map(callbackScope)) || null;
    return create(core, `${core.agentPath}/callbacks`, { ...fields, url, secret }, "callback_id", scope);
  },
  list: async ({ project, ...query } = {}) =>
    listAll(core, `${core.agentPath}/callbacks`, "callbacks", { query, scope: callbackScope(project) }),
  async update(callbackId, { project, ...changes } = {}) {
    const path = `${core.agentPath}/callbacks/${segment(callbackId, "callback_id")}`;
    return core.json("PATCH", path, { body: toFields(changes), scope: callbackScope(project), expects: "callback_id" });
  },
  async delete(callbackId, { project, ...query } = {}) {
    const path = `${core.agentPath}/callbacks/${segment(callbackId, "callback_id")}`;
    const sent = core.json("DELETE", path, { query, scope: callbackScope(project), expects: "callback_id" });
    return sent.catch(recoverDeletion({ callback_id: callbackId, status: "removed" }));
  },
});

/** @type {(core: ClientCore) => Client["memory"]} */
export const memory = (core) => ({
  get: (key, options) => readMemory(core, key, options),
  put: (key, value, options) => writeMemory(core, "PUT", key, { value }, options),
  patch: (key, merge, options) => writeMemory(core, "PATCH", key, { merge }, options),
  delete: (key, options) => writeMemory(core, "DELETE", key, undefined, options),
  list: async (query) => readList(core, `${core.agentPath}/memory`, "entries", query),
});

/**
 * @param {ClientCore} core
 * @param {JsonObject} query
 * @param {string} [etag]
 */
async function readPage(core, query, etag) {
  const headers = etag ? { "if-none-match": etag } : {};
  const response = await core.request("GET", `${core.agentPath}/inbox`, { query, headers, expects: "events" });
  if (response.status === 304) return null;
  return asList({ ...parseBody(response), etag: response.headers.get("etag") }, "events");
}

/**
 * Return one page, whose items are in the field `name`.
 * @param {ClientCore} core
 * @param {string} path
 * @param {string} name
 * @param {JsonObject} query
 */
const readList = async (core, path, name, query) =>
  asList(await core.json("GET", path, { query, expects: name }), name);

/** Return the token scope for a turn that settles events of `projects`, or null if the default token will do. */
function turnScope({ memory = [], publish = [] }, projects) {
  if (!projects || !(memory.length || publish.length)) return null;
  return joinScopes([
    ...projects.map((project) => projectScope(project, "claim")),
    ...memory.map(({ project }) => projectScope(project, "memory")),
    ...publish.map(({ project }) => projectScope(project, "publish")),
  ]);
}

/**
 * @param {ClientCore} core
 * @param {string} path
 * @param {JsonObject} fields
 * @param {string} expects
 * @param {string} scope
 */
const create = (core, path, { idempotency_key: key = randomId(), ...body }, expects, scope) =>
  core.json("POST", path, { body, headers: { "idempotency-key": key }, scope, expects });

/** Return an error handler that gives `response` if an earlier attempt has deleted the resource. */
const recoverDeletion = (response) => (error) => {
  if (error instanceof NotFound && error.retried) return response;
  throw error;
};

/**
 * Get a receipt or an assignment.
 * @param {ClientCore} core
 * @param {string} path
 * @param {string} expects
 * @param {JsonObject} [fields]
 */
const getOutcome = (core, path, expects, { project, signal, ...query } = {}) =>
  core.json("GET", path, { query, scope: namedScope(project), expects, signal });

/**
 * Send a request with the publish scope of `options.project`, or else with the default token.
 * @param {ClientCore} core
 * @param {string} method
 * @param {string} path
 * @param {JsonObject} options
 * @param {RequestOptions} request
 */
async function requestInProject(core, method, path, options, request) {
  const { project } = checkNames("This method", ["project"], options);
  return core.json(method, path, { ...request, scope: namedScope(project) });
}

/**
 * @param {ClientCore} core
 * @param {string} method
 * @param {string} scheduleId
 * @param {JsonObject} options
 * @param {JsonObject} [body]
 */
async function requestSchedule(core, method, scheduleId, options, body) {
  const path = `/api/v1/schedules/${segment(scheduleId, method === "PUT" ? "name" : "schedule_id")}`;
  return requestInProject(core, method, path, options, { body, expects: "schedule_id" });
}

function toRecurringEvent(method, event) {
  if (event) return toMessage(event);
  throw new ConfigurationError(`The event is missing. Call schedules.${method}(name, cron, { to, payload }).`);
}

/**
 * @param {ClientCore} core
 * @param {string} key
 * @param {JsonObject} [options]
 */
async function readMemory(core, key, options = {}) {
  const { project = core.eventProject } = checkNames("After the key, memory.get", ["default", "project"], options);
  return core.json("GET", memoryPath(core, project, key)).catch((error) => {
    // Only the error for a missing key names the project.
    if (!("default" in options && error instanceof NotFound && error.member("project"))) throw error;
    return { project: error.member("project"), key, value: options.default, version: 0, deleted: false };
  });
}

/** Return a write of a turn. An entry with a new value is written only if the key still has the entry's version. */
function toMemoryWrite(write) {
  if (write?.version === undefined) return write;
  const { project, key, value, version, if_version = version } = write;
  return { project, key, value, if_version };
}

/**
 * @param {ClientCore} core
 * @param {string} method
 * @param {string} key
 * @param {JsonObject} body
 * @param {JsonObject} options
 */
async function writeMemory(core, method, key, body, options) {
  const names = ["project", "ifVersion", "agentId", "notify"];
  const {
    project = core.eventProject,
    ifVersion: version,
    agentId,
    notify,
  } = checkNames("A memory write", names, options);
  const isOwnMemory = ["me", core.credentials.principalId].includes(agentId ?? core.agentId);
  const condition = version ? { "if-match": `"${version}"` } : { "if-none-match": "*" };
  return core.json(method, memoryPath(core, project, key, agentId), {
    query: notify ? { notify: "true" } : {},
    body,
    headers: version === undefined ? {} : condition,
    expects: "version",
    // The response includes the value only if the token may read it.
    scope: isOwnMemory
      ? `${projectScope(project, "memory")} ${projectScope(project, "read")}?`
      : projectScope(project, "peer_memory"),
  });
}

const agentPath = (agentId) => `/api/v1/agents/${segment(agentId, "agent_id")}`;

/**
 * @param {ClientCore} core
 * @param {string} project
 * @param {string} key
 * @param {string} [agentId]
 */
const memoryPath = (core, project, key, agentId) =>
  `${agentId ? agentPath(agentId) : core.agentPath}/memory/${segment(project ?? DEFAULT_PROJECT, "project")}/${segment(key, "key")}`;

/** Return the path and query of a link from the server. Throws for another origin, which must never get a token. */
function sameOriginPath(link, baseUrl) {
  const url = new URL(link, baseUrl);
  if (url.origin !== baseUrl)
    throw new UnexpectedResponse(`The server linked to another origin: ${JSON.stringify(link)}.`);
  return url.pathname + url.search;
}
