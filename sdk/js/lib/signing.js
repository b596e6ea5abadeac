/** Request signatures (RFC 9421, with body digests from RFC 9530) and the keys for them. */
import { base64, base64url, contentDigest, randomBytes, utf8 } from "./encoding.js";
import { ApiError, isTransientError, Unauthenticated, UnexpectedResponse } from "./errors.js";
import { parseBody, serverTime } from "./http.js";
import { platform } from "./platform.js";

/** How long a signature is valid. This allows for a slow network and some clock skew. */
const VALIDITY_SECONDS = 120;
/** How long before its expiry a shared secret is replaced. */
const SECRET_OVERLAP_SECONDS = 6 * 3600;
const DEFAULT_SECRET_LIFETIME_SECONDS = 86_400;
const MAX_KEY_REJECTIONS = 3;

/** WebCrypto parameters by RFC 9421 algorithm name. */
const ALGORITHMS = {
  ed25519: { name: "Ed25519" },
  "ecdsa-p256-sha256": { name: "ECDSA", namedCurve: "P-256", hash: "SHA-256" },
  "rsa-pss-sha512": { name: "RSA-PSS", hash: "SHA-512", saltLength: 64 },
  "hmac-sha256": { name: "HMAC", hash: "SHA-256" },
};

/** Wrap a CryptoKey that is registered on the server as `keyId`. */
export function signingKey(keyId, algorithm, key) {
  const sign = async (bytes) => new Uint8Array(await platform.crypto.subtle.sign(ALGORITHMS[algorithm], key, bytes));
  return { keyId, algorithm, key, sign };
}

/** Import a private JWK, or an HMAC secret given as a string. */
export function importKey(algorithm, material, extractable = false) {
  const [format, data] = typeof material === "string" ? ["raw", utf8(material)] : ["jwk", material];
  return platform.crypto.subtle.importKey(format, data, ALGORITHMS[algorithm], extractable, ["sign"]);
}

/** Generate an Ed25519 key pair, or a P-256 pair if WebCrypto lacks Ed25519. */
export function generateKeyPair(extractable) {
  const generate = async (algorithm) => {
    const { subtle } = platform.crypto;
    const { privateKey, publicKey } = await subtle.generateKey(ALGORITHMS[algorithm], extractable, ["sign", "verify"]);
    const { kty, crv, x, y } = await subtle.exportKey("jwk", publicKey);
    return { algorithm, privateKey, publicJwk: { kty, crv, x, ...(y && { y }) } };
  };
  return generate("ed25519").catch(() => generate("ecdsa-p256-sha256"));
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

/** Decides whether a client signs its requests, and creates, stores and replaces its key. */
export class RequestSigner {
  /** True, false, or null to start signing once a stored key exists or the server requires a signature. */
  #enabled;
  /** A key from the application. It is never replaced. */
  #fixedKey;
  #current = null;
  #loading = null;
  /** The key pair of an unfinished registration. Sending it again uses no second place of the agent's four. */
  #pendingPair = null;
  #hasStoredKey = null;
  #rejectedKeyId = null;
  /** The server's clock minus the local clock, in seconds. */
  #clockOffset = 0;

  /** `sign` is the Client option of the same name. */
  constructor(sign) {
    this.#fixedKey = typeof sign === "object" ? sign : null;
    this.#enabled = this.#fixedKey ? true : sign;
  }

  /** Return {headers, keyId, signedAt} for a request, or null if this client does not sign. */
  async sign(core, { method, url, body = "" }) {
    if (this.#enabled === null && (await (this.#hasStoredKey ??= core.store.hasKey()))) this.#enabled = true;
    if (!this.#enabled) return null;
    const key = this.#fixedKey ?? (await this.#getKey(core, core.clock.wall()));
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
    return { headers, keyId: key.keyId, signedAt };
  }

  /** Adapt to a 401 response, and return whether a retry can succeed. `signature` is what sign() returned. */
  recover(slug, headers, signature) {
    if (signature === null) return slug === "signature-missing" && (this.#enabled ??= true);
    if (slug === "signature-expired" || slug === "signature-not-yet-valid") {
      const skew = serverTime(headers) - signature.signedAt;
      if (Number.isFinite(skew)) this.#clockOffset = skew;
      return Number.isFinite(skew);
    }
    // A browser or a proxy lost the response and sent the request again.
    if (slug === "signature-nonce-replayed") return true;
    if (slug !== "signature-unknown-key" || this.#fixedKey) return false;
    this.#rejectedKeyId = signature.keyId;
    return true;
  }

  async #getKey(core, now) {
    const current = this.#current;
    if (current && current.key.keyId !== this.#rejectedKeyId && now < current.renewAt) return current.key;
    const state = await core.state();
    // makeKey() holds a lock, so that processes that share the state create only one key.
    this.#loading ??= state.makeKey(() => this.#loadKey(core, state, now)).finally(() => (this.#loading = null));
    return this.#loading;
  }

  async #loadKey(core, state, now) {
    const stored = await state.key();
    const renewAt = stored?.renew_at ?? Infinity;
    if (stored && stored.key_id !== this.#rejectedKeyId && now < renewAt) {
      const key = state.extractable ? await importKey(stored.algorithm, stored.key) : stored.key;
      this.#current = { key: signingKey(stored.key_id, stored.algorithm, key), renewAt };
    } else {
      // A key pair stays registered until it is deleted, so a process that cannot store one uses an expiring secret.
      this.#current = await (state.persistent ? this.#register(core, state) : requestSharedSecret(core));
    }
    return this.#current.key;
  }

  /** Register a key pair. If the agent has no room for another, use a shared secret. */
  async #register(core, state) {
    this.#pendingPair ??= await generateKeyPair(state.extractable);
    try {
      const registered = await registerKeyPair(core, state, this.#pendingPair);
      this.#pendingPair = null;
      return registered;
    } catch (error) {
      if (error.slug !== "too-many-keys") throw error;
      return requestSharedSecret(core);
    }
  }
}

async function registerKeyPair(core, state, { algorithm, privateKey, publicJwk }) {
  const { key_id: keyId } = parseBody(await postSigningKey(core, { public_jwk: publicJwk }));
  if (typeof keyId !== "string") throw new UnexpectedResponse("The signing key response has no key_id.");
  const key = state.extractable ? await platform.crypto.subtle.exportKey("jwk", privateKey) : privateKey;
  await state.keepKey({ key_id: keyId, algorithm, key });
  return { key: signingKey(keyId, algorithm, privateKey), renewAt: Infinity };
}

async function requestSharedSecret(core) {
  const requestedAt = core.clock.wall();
  const response = await postSigningKey(core, {});
  const { key_id: keyId, secret, expires_at: expiresAt } = parseBody(response);
  if (typeof secret !== "string") throw new UnexpectedResponse("The signing key response has no secret.");
  const remaining = Date.parse(expiresAt) / 1000 - serverTime(response.headers);
  const lifetime = Number.isFinite(remaining) ? remaining : DEFAULT_SECRET_LIFETIME_SECONDS;
  return {
    key: signingKey(keyId, "hmac-sha256", await importKey("hmac-sha256", secret)),
    renewAt: requestedAt + Math.max(lifetime - SECRET_OVERLAP_SECONDS, lifetime / 2),
  };
}

/** Request a key. As for a token, a refusal is an access error. */
async function postSigningKey(core, body) {
  const url = `${core.baseUrl}${core.agentPath}/signing-keys`;
  for (let rejections = 0; ; ) {
    const startedAt = core.clock.now();
    // The server returns a key only for a recently issued token.
    const authorization = `Bearer ${await core.tokens.get(core, null, { fresh: true })}`;
    const headers = { accept: "application/json", "content-type": "application/json", authorization };
    try {
      return await core.requestCredential({ url, headers, body: JSON.stringify(body) }, "key_id");
    } catch (error) {
      if (isTransientError(error) || !(error instanceof ApiError)) throw error;
      if (!core.isStale(startedAt)) rejections += 1;
      if (rejections >= MAX_KEY_REJECTIONS || error.slug === "too-many-keys") throw new Unauthenticated(error.problem);
    }
  }
}
