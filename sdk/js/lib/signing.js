/** Request signatures (RFC 9421, with body digests from RFC 9530). */
import { base64, base64url, contentDigest, randomBytes, utf8 } from "./encoding.js";
import { platform } from "./platform.js";

/**
 * @import { ClientCore } from "./core.js"
 * @import { HttpRequest, SdkError, Token } from "./types.js"
 */

/** How long a signature is valid. This allows for a slow network and some clock skew. */
const VALIDITY_SECONDS = 120;
const HMAC_SHA256 = { name: "HMAC", hash: "SHA-256" };

/** Return {keyId, sign} for the `signing_key_id` and `signing_key` of a token response. */
export async function importSigningKey(keyId, secret) {
  const { subtle } = platform.crypto;
  const key = await subtle.importKey("raw", utf8(secret), HMAC_SHA256, false, ["sign"]);
  return { keyId, sign: (bytes) => subtle.sign(HMAC_SHA256, key, bytes) };
}

/**
 * Return the Content-Digest, Signature-Input and Signature headers for a request.
 *
 * `target` is the path and query exactly as sent. `authority` is the lower-case host without a default port. `body` is
 * bytes. `created` is the server's time in whole Unix seconds.
 */
export async function signatureHeaders(key, { method, target, authority, body, created, expires, nonce }) {
  const queryStart = target.indexOf("?");
  const components = {
    "@method": method,
    "@path": (queryStart < 0 ? target : target.slice(0, queryStart)) || "/",
    ...(queryStart >= 0 && { "@query": target.slice(queryStart) }),
    "@authority": authority,
    "content-digest": await contentDigest(body),
  };
  const parameters =
    `(${Object.keys(components).map(quote).join(" ")});created=${created};expires=${expires}` +
    `;nonce=${quote(nonce)};keyid=${quote(key.keyId)}`;
  const lines = Object.entries(components).map(([name, value]) => `${quote(name)}: ${value}`);
  const base = [...lines, `"@signature-params": ${parameters}`].join("\n");
  return {
    "content-digest": components["content-digest"],
    "signature-input": `sig1=${parameters}`,
    signature: `sig1=:${base64(await key.sign(utf8(base)))}:`,
  };
}

/** Serialise a structured field string (RFC 8941 3.3.3). */
const quote = (text) => `"${text.replaceAll("\\", "\\\\").replaceAll('"', '\\"')}"`;

/** Decides whether a client signs its requests, and with which clock. */
export class RequestSigner {
  /**
   * True, false, or null to sign if the client uses the server's public URL. The server refuses a signature for any
   * other address, such as that of a forwarded port.
   */
  #enabled;
  /** The server's clock minus the local clock, in seconds. */
  #clockOffset = 0;

  /** `sign` is the Client option of the same name. */
  constructor(sign) {
    this.#enabled = sign;
  }

  /**
   * Return {headers, signedAt} for a request with the given token, or null to send it unsigned.
   * @param {ClientCore} core
   * @param {Token} token
   * @param {HttpRequest} request
   */
  async sign(core, { signingKey: key, issuer = core.baseUrl }, { method, url, body = "" }) {
    // A read needs no signature, and its nonce would cost a write.
    if (method === "GET" || !key || !(this.#enabled ?? issuer === core.baseUrl)) return null;
    const signedAt = core.clock.wall();
    const created = Math.floor(signedAt + this.#clockOffset);
    const { host, pathname, search } = new URL(url);
    const headers = await signatureHeaders(key, {
      method,
      target: pathname + search,
      authority: host,
      body: utf8(body),
      created,
      expires: created + VALIDITY_SECONDS,
      nonce: base64url(randomBytes(18)),
    });
    return { headers, signedAt };
  }

  /**
   * Adapt to a 401 response, and return whether a retry can succeed. `signature` is what sign() returned.
   * @param {SdkError} error
   * @param {{signedAt: number} | null} signature
   */
  recover(error, signature) {
    const { slug } = error;
    // If the address is wrong, the response to a signed request names the right one.
    if (signature === null) {
      if (slug !== "signature-missing") return false;
      this.#enabled ??= true;
      return this.#enabled;
    }
    const serverTime = error.member("server_time");
    if (Number.isFinite(serverTime)) {
      this.#clockOffset = serverTime - signature.signedAt;
      return true;
    }
    // A browser or a proxy lost the response and sent the request again.
    return slug === "signature-nonce-replayed";
  }
}
