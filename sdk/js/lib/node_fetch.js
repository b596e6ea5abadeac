/**
 * How Node reaches a server: loopback always directly, and other hosts through a proxy if one is set.
 *
 * The global fetch does neither reliably. It ignores proxy variables unless NODE_USE_ENV_PROXY or a global dispatcher
 * is set, and then it sends loopback requests to the proxy too. It also cannot be given a CA.
 */
import http from "node:http";
import https from "node:https";
import { isIP } from "node:net";
import { Readable } from "node:stream";

import { Unreachable } from "./errors.js";
import { isLoopback } from "./http.js";
import {
  createTlsContext,
  findProxy,
  parseProxy,
  readCertificates,
  readEnvironmentCertificates,
  stripBrackets,
} from "./node_network.js";

/** @import { ClientOptions } from "./types.js" */

const POOL_OPTIONS = { keepAlive: true, timeout: 30_000, autoSelectFamily: true };
const TUNNEL_TIMEOUT_MS = 10_000; // Below the request timeout, so that the error can name the proxy.
const UNKNOWN_CA = /SELF_SIGNED|UNABLE_TO_(GET_ISSUER|VERIFY_LEAF)|CERT_UNTRUSTED|CERT_SIGNATURE_FAILURE/;
const UNFIT_CERTIFICATE = /ALTNAME_INVALID|CERT_HAS_EXPIRED|CERT_NOT_YET_VALID/;
const PROXY_REMEDY = "Check the proxy and the server's URL, or add the server to NO_PROXY.";

/**
 * The connection pools of this process, by their network settings. Clients share them, so that a client that is never
 * closed leaves no socket behind. An idle socket does not keep the process alive.
 */
const pools = new Map();

/**
 * Return the fetch function for the server at `origin`. It reads CA files when it is first called.
 *
 * The `proxy` option is a proxy's URL, or "" to connect directly. Its default is the environment's proxy.
 *
 * @param {string} origin
 * @param {ClientOptions} [options]
 * @throws {ConfigurationError} If the proxy's URL is invalid.
 */
export function createFetch(origin, { proxy: proxyOption = null, caFile } = {}) {
  const url = new URL(origin);
  const chosenProxy = proxyOption ? parseProxy(proxyOption, "the proxy option") : null;
  if (url.protocol === "http:") return sharePool("http", () => fetchThrough(http, new http.Agent(POOL_OPTIONS)));

  const isRemote = !isLoopback(url.hostname);
  const proxy = isRemote ? (proxyOption === null ? findProxy(url) : chosenProxy) : null;
  const prefersGlobal = isRemote && !proxy && !caFile && proxyOption === null;
  const target = proxy ? `${origin} through the proxy ${proxy.url.origin} from ${proxy.source}` : origin;
  let send;
  return async (requestUrl, init) => {
    send ??= shareTlsPool(proxy, caFile, prefersGlobal);
    return send(requestUrl, init).catch((error) => {
      throw explainFailure(error, target);
    });
  };
}

/** Return the fetch function for these settings. Throws ConfigurationError if a CA file cannot be used. */
function shareTlsPool(proxy, caFile, prefersGlobal) {
  const certificates = [...(caFile ? readCertificates(caFile, "The CA file") : []), ...readEnvironmentCertificates()];
  const openPool = () => {
    const options = { ...POOL_OPTIONS, secureContext: createTlsContext(certificates) };
    return fetchThrough(https, proxy ? new TunnelAgent(proxy, options) : new https.Agent(options));
  };
  const key = JSON.stringify([proxy, certificates, prefersGlobal]);
  return sharePool(key, prefersGlobal ? () => preferGlobalFetch(openPool) : openPool);
}

function sharePool(key, openPool) {
  if (!pools.has(key)) pools.set(key, openPool());
  return pools.get(key);
}

/**
 * Use the global fetch, which the application may have instrumented, until it meets a CA that it does not know.
 * Repeating the request is safe then, because a failed handshake has sent none of it.
 */
function preferGlobalFetch(openPool) {
  let ownFetch = null;
  return async (url, init) => {
    try {
      if (!ownFetch) return await globalThis.fetch(url, init);
    } catch (error) {
      if (!UNKNOWN_CA.test((error?.cause ?? error)?.code)) throw error;
      ownFetch ??= openPool();
    }
    return ownFetch(url, init);
  };
}

/** Return Unreachable with a remedy if a certificate or the proxy caused the error, and otherwise the error. */
function explainFailure(error, target) {
  const { code, message, proxyStatus } = (error?.cause?.code ? error.cause : error) ?? {};
  const build = (cause, remedy, retryable) =>
    Object.assign(
      new Unreachable(`No response from ${target} (${cause}). ${remedy}`, { mayHaveHappened: false, cause: error }),
      { retryable },
    );
  // One request gives up at once if a setting is needed. A worker keeps trying, because a captive portal looks the same.
  const untrusted = `the certificate is not trusted: ${message}`;
  if (UNKNOWN_CA.test(code))
    return build(untrusted, "If a private CA issued it, set RESTANTE_CA_FILE to that CA's PEM file.", false);
  if (UNFIT_CERTIFICATE.test(code))
    return build(untrusted, "Check the URL, this machine's clock and the server's certificate.", false);
  // Tinyproxy answers a wrong password with 401.
  if (proxyStatus === 407 || proxyStatus === 401)
    return build(message, "Give the proxy's user name and password as http://user:password@host:port.", false);
  return proxyStatus === undefined ? error : build(message || code, PROXY_REMEDY, true);
}

/** Opens TLS connections through CONNECT tunnels (RFC 9110 9.3.6), so that the proxy never sees a secret. */
class TunnelAgent extends https.Agent {
  #proxy;

  constructor(proxy, options) {
    super(options);
    this.#proxy = proxy;
  }

  /** @returns {undefined} The socket is passed to `done` once the tunnel is open. */
  createConnection(options, done) {
    const { url, headers } = this.#proxy;
    const scheme = url.protocol === "https:" ? https : http;
    const target = `${options.host.includes(":") ? `[${options.host}]` : options.host}:${options.port}`;
    const servername = isIP(stripBrackets(url.hostname)) ? "" : url.hostname;
    const request = scheme.request(url, {
      method: "CONNECT",
      path: target,
      headers: { ...headers, host: target },
      agent: new scheme.Agent({ servername, secureContext: options.secureContext, autoSelectFamily: true }),
      timeout: TUNNEL_TIMEOUT_MS,
    });
    // `proxyStatus` marks an error from before the tunnel was open. It is null if the proxy sent no response.
    const fail = (error, proxyStatus = null) => done(Object.assign(error, { proxyStatus }));
    request.on("timeout", () => request.destroy(new Error("the proxy did not respond")));
    request.on("error", fail);
    request.on("connect", ({ statusCode }, socket) => {
      socket.setTimeout(0);
      if (statusCode >= 200 && statusCode < 300) return done(null, super.createConnection({ ...options, socket }));
      socket.destroy();
      fail(new Error(`the proxy rejected the connection: ${statusCode}`), statusCode);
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
