/** What the client's calls share: paths, paging, token scopes, and the default cause. */
import { isObject } from "./encoding.js";
import { ConfigurationError, UnexpectedResponse } from "./errors.js";
import { errorFromProblem } from "./http.js";
import { stringifyJson } from "./json.js";
import { toRelease } from "./publication.js";

/**
 * @import { ClientCore } from "./core.js"
 * @import { HttpResponse, JsonObject, RequestOptions } from "./types.js"
 */

/** In a path or a scope, the server replaces this with the client's default project. */
export const DEFAULT_PROJECT = "~";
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

/** Give a response the items, the length and the iterator of the array in its field `name`. None is enumerable. */
export function asList(response, name) {
  const items = response[name];
  if (!Array.isArray(items)) throw new UnexpectedResponse(`The response has no "${name}" array.`);
  for (const [index, value] of items.entries()) Object.defineProperty(response, index, { value });
  return Object.defineProperties(response, {
    length: { value: items.length },
    [Symbol.iterator]: { value: () => items.values() },
  });
}

/** Return the request options for a body with settlements: the body, and the default token if a release asks. */
export function withQuestions(body) {
  if (!body.release) return { body };
  const release = [body.release].flat().map(toRelease);
  // A question needs a scope in its event's project, which only the server knows.
  return { body: { ...body, release }, ...(release.some(({ ask }) => ask) && { scope: null }) };
}

export const joinScopes = (scopes) => [...new Set(scopes)].sort().join(" ");

/** Return the publications, with the field `name` set to `value` on those that lack it. */
export const fillIn = (publications, name, value) =>
  publications.map((item) => (isObject(item) && value !== null ? { ...item, [name]: item[name] ?? value } : item));

/**
 * Return the publications or assignments with the default `causation_id`.
 * @param {ClientCore} core
 * @param {JsonObject[]} publications
 */
export const withCause = (core, publications) => fillIn(publications, "causation_id", core.causationId);

export const projectScope = (project, action) => `agent:${project ?? DEFAULT_PROJECT}:${action}`;
export const publishScope = (project) => projectScope(project, "publish");

/** Return the scope for an action in `project`, or null for the default token if the call names no project. */
export const namedScope = (project, action = "publish") => (project ? projectScope(project, action) : null);

/**
 * Return the items in the field `name` of all pages.
 * @param {ClientCore} core
 * @param {string} path
 * @param {string} name
 * @param {RequestOptions} [options]
 */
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

/** @param {HttpResponse} response */
export const isReplayed = (response) => response.headers.get("idempotency-replayed")?.toLowerCase() === "true";

/** Encode one path segment. Throws for values that would make the path point to another resource. */
export function segment(value, name) {
  if (isObject(value) && name in value) {
    throw new ConfigurationError(`${name} must be a string, not an object. Pass its ${name} property.`);
  }
  if (typeof value !== "string" || ["", ".", ".."].includes(value)) {
    throw new ConfigurationError(`${name} must not be ${stringifyJson(value)}.`);
  }
  return encodeURIComponent(value);
}
