/** What the client's calls share: paths, paging, token scopes, and the default project and cause. */
import { isObject } from "./encoding.js";
import { ConfigurationError, InvalidScope, UnexpectedResponse } from "./errors.js";
import { errorFromProblem } from "./http.js";
import { toRelease } from "./publication.js";

/** A release that asks needs two scopes in its event's project, which only the server knows. */
export const ASK_SCOPE = "granted";
const LIST_PAGE_SIZE = 100;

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
export function withQuestions(body) {
  if (!body.release) return { body };
  const release = [body.release].flat().map(toRelease);
  return { body: { ...body, release }, ...(release.some(({ ask }) => ask) && { scope: ASK_SCOPE }) };
}

export const joinScopes = (scopes) => [...new Set(scopes)].sort().join(" ");

/** Return the publications, with the field `name` set to `value` on those that lack it. */
export const fillIn = (publications, name, value) =>
  publications.map((item) => (isObject(item) && value !== null ? { ...item, [name]: item[name] ?? value } : item));

/** Return the publications or assignments with the default `causation_id` and `project`. */
export async function withDefaults(core, publications) {
  const withCause = fillIn(publications, "causation_id", core.causationId);
  if (publications.every(({ project }) => project != null)) return withCause;
  return fillIn(withCause, "project", await getDefaultProject(core, publications));
}

/** Return the client's only project, or else the only one of the recipients. It is cached. */
export async function getDefaultProject(core, publications = []) {
  const names = publications.flatMap((item) => (item.project == null ? (item.recipients ?? []) : []));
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

export const publishScope = (project) => (project ? `agent:${project}:publish` : null);

/** Return the publish scope of `project`, or else of all projects in which the client may publish. */
export async function fetchPublishScope(core, project, options) {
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

/** Return the items in the field `name` of all pages. */
export async function listAll(core, path, name, { query, scope } = {}) {
  const items = [];
  let page = {};
  do {
    const pageQuery = { ...query, limit: LIST_PAGE_SIZE, page_token: page.next_page_token };
    page = await core.json("GET", path, { query: pageQuery, scope, expects: name });
    items.push(...page[name]);
  } while (page.next_page_token);
  return items;
}

export const isReplayed = (response) => response.headers.get("idempotency-replayed")?.toLowerCase() === "true";

/** Encode one path segment. Throws for values that would make the path point to another resource. */
export function segment(value, name) {
  if (isObject(value) && name in value) {
    throw new ConfigurationError(`${name} must be a string, not an object. Pass its ${name} property.`);
  }
  if (typeof value !== "string" || ["", ".", ".."].includes(value)) {
    throw new ConfigurationError(`${name} must not be ${JSON.stringify(value)}.`);
  }
  return encodeURIComponent(value);
}
