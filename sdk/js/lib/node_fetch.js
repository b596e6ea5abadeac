/**
 * How Node reaches a server: loopback always directly, and other hosts through HTTPS_PROXY or ALL_PROXY.
 *
 * The global fetch does neither reliably. It ignores these variables unless NODE_USE_ENV_PROXY or a global dispatcher
 * is set, and then it sends loopback requests to the proxy too.
 */
import http from "node:http";
import https from "node:https";
import { Readable } from "node:stream";

import { ConfigurationError } from "./errors.js";
import { isLoopback } from "./http.js";

const POOL_OPTIONS = { keepAlive: true, timeout: 30_000 };
const TUNNEL_TIMEOUT_MS = 15_000;

/** Return the fetch function for the server at `origin`. Throws ConfigurationError for a proxy that cannot be used. */
export function createFetch(origin) {
  const url = new URL(origin);
  const scheme = httpModule(url);
  if (isLoopback(url.hostname))
    return fetchThrough(scheme, new scheme.Agent({ ...POOL_OPTIONS, autoSelectFamily: true }));
  const proxy = findProxy(url);
  return proxy ? fetchThrough(https, new TunnelAgent(proxy)) : (...args) => globalThis.fetch(...args);
}

const httpModule = ({ protocol }) => (protocol === "https:" ? https : http);
const readEnv = (name) => process.env[name.toLowerCase()] || process.env[name] || "";

function findProxy({ hostname, port }) {
  const isExempt = (entry) => {
    const suffix = entry.replace(/^\*?\./, "");
    const names = [hostname, hostname.replace(/^\[|\]$/g, ""), `${hostname}:${port || 443}`];
    return entry === "*" || names.some((name) => name === suffix || name.endsWith(`.${suffix}`));
  };
  const name = ["HTTPS_PROXY", "ALL_PROXY"].find(readEnv);
  if (
    !name ||
    readEnv("NO_PROXY")
      .toLowerCase()
      .split(/[\s,]+/)
      .filter(Boolean)
      .some(isExempt)
  )
    return null;
  const value = readEnv(name);
  try {
    const url = new URL(value.includes("://") ? value : `http://${value}`);
    const user = decodeURIComponent(`${url.username}:${url.password}`);
    const headers = url.username ? { "proxy-authorization": `Basic ${Buffer.from(user).toString("base64")}` } : {};
    if (["http:", "https:"].includes(url.protocol)) return { url: new URL(url.origin), headers };
  } catch {
    // The error below leaves out the value, which may contain a password.
  }
  throw new ConfigurationError(
    `${name} is not a usable proxy URL. Use http://host:port, or pass the fetch option for other kinds of proxy.`,
  );
}

/** Opens TLS connections through CONNECT tunnels (RFC 9110 9.3.6), so that the proxy never sees a secret. */
class TunnelAgent extends https.Agent {
  #proxy;

  constructor(proxy) {
    super(POOL_OPTIONS);
    this.#proxy = proxy;
  }

  createConnection(options, done) {
    const { url, headers } = this.#proxy;
    const target = `${options.host.includes(":") ? `[${options.host}]` : options.host}:${options.port}`;
    const request = httpModule(url).request(url, {
      method: "CONNECT",
      path: target,
      headers: { ...headers, host: target },
      agent: new (httpModule(url).Agent)({ servername: /[a-z]/.test(url.hostname) ? url.hostname : "" }),
      timeout: TUNNEL_TIMEOUT_MS,
    });
    request.on("timeout", () => request.destroy(new Error(`the proxy ${url.host} did not respond`)));
    request.on("error", done);
    request.on("connect", ({ statusCode }, socket) => {
      socket.setTimeout(0);
      if (statusCode >= 200 && statusCode < 300) return done(null, super.createConnection({ ...options, socket }));
      socket.destroy();
      done(
        new Error(`the proxy rejected the connection: ${statusCode}`),
      );
    });
    request.end();
  }
}

/** Return the part of fetch that http.js uses, over the connections of `agent`. It follows no redirect. */
const fetchThrough =
  (scheme, agent) =>
  (url, { method, headers, body, signal }) =>
    new Promise((resolve, reject) => {
      const length = body === undefined ? {} : { "content-length": Buffer.byteLength(body) };
      const request = scheme.request(url, { method, headers: { ...headers, ...length }, agent, signal });
      // A request that still waits for its tunnel reports an abort only once the tunnel is open.
      signal.addEventListener("abort", () => reject(signal.reason), { once: true });
      request.on("error", reject);
      request.on("response", (incoming) => {
        try {
          resolve(toResponse(incoming));
        } catch (error) {
          request.destroy(error); // Response does not accept this status.
        }
      });
      request.end(body);
    });

function toResponse(incoming) {
  const { statusCode: status, headers } = incoming;
  if (![204, 205, 304].includes(status)) return new Response(Readable.toWeb(incoming), { status, headers });
  incoming.resume();
  return new Response(null, { status, headers });
}
