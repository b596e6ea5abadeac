/** Node's proxy and CA settings, from the options and the environment. The Python SDK follows the same rules. */
import { X509Certificate } from "node:crypto";
import { existsSync, readdirSync, readFileSync, statSync } from "node:fs";
import { BlockList, isIP } from "node:net";
import { homedir } from "node:os";
import { join } from "node:path";
import tls from "node:tls";

import { ConfigurationError } from "./errors.js";

const PROXY_VARIABLES = ["https_proxy", "HTTPS_PROXY", "all_proxy", "ALL_PROXY", "http_proxy", "HTTP_PROXY"];
const CA_VARIABLES = ["RESTANTE_CA_FILE", "SSL_CERT_FILE", "REQUESTS_CA_BUNDLE", "NODE_EXTRA_CA_CERTS"];
/** Where Linux and BSD keep the system's CAs. Node can list them itself only since 22.15. */
const SYSTEM_BUNDLES = [
  "/etc/ssl/certs/ca-certificates.crt",
  "/etc/pki/tls/certs/ca-bundle.crt",
  "/etc/ssl/ca-bundle.pem",
  "/etc/ssl/cert.pem",
];
const PROXY_URL = /^(?:([a-z][a-z0-9+]*):\/\/)?(?:(.*)@)?((?:[\w.-]+|\[[0-9a-f:.]+\])(?::0*[1-9]\d*)?)\/?$/i;
const CERTIFICATE = /-----BEGIN CERTIFICATE-----[^-]+-----END CERTIFICATE-----/g;

const findVariable = (names) => names.find((name) => process.env[name]?.trim());
export const stripBrackets = (hostname) => hostname.replace(/[[\]]/g, "");

/** Return the environment's proxy for a URL, as parseProxy() does, or null to connect directly. */
export function findProxy({ hostname, port }) {
  const noProxy = process.env[findVariable(["no_proxy", "NO_PROXY"])] ?? "";
  if (isExempt(stripBrackets(hostname), Number(port || 443), noProxy)) return null;
  // Under CGI, a request's Proxy header becomes HTTP_PROXY (CVE-2016-5385).
  const name = findVariable("REQUEST_METHOD" in process.env ? PROXY_VARIABLES.slice(0, -1) : PROXY_VARIABLES);
  return name ? parseProxy(process.env[name], name) : null;
}

/** Return a proxy as {url, headers, source}. Errors leave out the text, which may contain a password. */
export function parseProxy(text, source) {
  const subject = source.replace(/^the /, "The ");
  const [, scheme = "http", credentials, authority = ""] = PROXY_URL.exec(String(text).trim()) ?? [];
  if (!/^https?$/i.test(scheme)) {
    throw new ConfigurationError(
      `${subject} uses the unsupported scheme ${scheme}. Use an http or https proxy, or pass the fetch option.`,
    );
  }
  let url;
  try {
    url = new URL(`${scheme}://${authority}`);
  } catch {
    throw new ConfigurationError(
      `${subject} is not a valid proxy URL. Use http://host:port or http://user:password@host:port.`,
    );
  }
  if (!credentials) return { url, headers: {}, source };
  const pair = Buffer.from(credentials.includes(":") ? credentials : `${credentials}:`).toString("latin1");
  const decoded = pair.replace(/%([0-9a-f]{2})/gi, (_, hex) => String.fromCharCode(parseInt(hex, 16)));
  return { url, headers: { "proxy-authorization": `Basic ${btoa(decoded)}` }, source };
}

/**
 * Return whether a NO_PROXY list matches a host. Names are not resolved to addresses.
 *
 * An entry is `*`, a domain (which includes its subdomains), an IP address or a CIDR network. A domain or an address
 * may have a port.
 */
export function isExempt(hostname, port, noProxy) {
  const host = hostname.toLowerCase().replace(/\.$/, "");
  return (noProxy.toLowerCase().match(/[^\s,]+/g) ?? []).some((entry) => {
    const [, pattern = entry, entryPort = port] = /^(\[.*\]|[^:]*):(\d{1,5})$/.exec(entry) ?? [];
    if (Number(entryPort) !== port) return false;
    const name = stripBrackets(pattern).replace(/^\*?\.|\.$/g, "");
    if (name === "*") return true;
    return isIP(host) ? isInNetwork(host, name) : host === name || host.endsWith(`.${name}`);
  });
}

function isInNetwork(address, network) {
  const version = isIP(address);
  const maxLength = version === 4 ? 32 : 128;
  const [, base = "", length = maxLength] = /^([^/]+)(?:\/(\d+))?$/.exec(network) ?? [];
  if (isIP(base) !== version || Number(length) > maxLength) return false;
  const family = version === 4 ? "ipv4" : "ipv6";
  const list = new BlockList();
  list.addSubnet(base, Number(length), family);
  return list.check(address, family);
}

/** Return the PEM certificates that the environment's CA variables name. Throws ConfigurationError. */
export const readEnvironmentCertificates = () =>
  CA_VARIABLES.filter((name) => process.env[name]).flatMap((name) => readCertificates(process.env[name], name));

/** Return the PEM certificates in a file. Throws ConfigurationError, which starts with `source`. */
export function readCertificates(location, source) {
  const path = typeof location === "string" ? location.replace(/^~(?=\/)/, homedir) : location;
  let problem = "contains no PEM certificate";
  try {
    const isFolder = source === "REQUESTS_CA_BUNDLE" && statSync(path).isDirectory(); // Requests allows a folder.
    const files = isFolder ? listHashedFiles(path) : [path];
    const certificates = files.flatMap((file) => readFileSync(file, "latin1").match(CERTIFICATE) ?? []);
    if (isFolder || new X509Certificate(certificates[0] ?? "")) return certificates;
  } catch (error) {
    if (error.syscall) problem = `cannot be read (${error.code})`;
  }
  throw new ConfigurationError(
    `${source} is ${JSON.stringify(location)}, which ${problem}. Set it to a PEM file of CA certificates.`,
  );
}

const listHashedFiles = (folder) =>
  readdirSync(folder)
    .filter((name) => /^[0-9a-f]{8}\.\d+$/.test(name))
    .map((name) => join(folder, name));

/** Return a TLS context that trusts Node's CAs, the system's CAs and `certificates`. */
export function createTlsContext(certificates) {
  const bundle = SYSTEM_BUNDLES.find(existsSync);
  const system = tls.getCACertificates?.("system") ?? (bundle && readFileSync(bundle, "latin1").match(CERTIFICATE));
  return tls.createSecureContext({ ca: [...new Set([...tls.rootCertificates, ...(system ?? []), ...certificates])] });
}
