/** Request signatures: the RFC 9421 test vectors, when the client signs, and how it manages keys. */
import assert from "node:assert/strict";
import { createPrivateKey, createPublicKey, webcrypto as crypto } from "node:crypto";
import { chmod, mkdtemp, readdir, readFile, rm, stat } from "node:fs/promises";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { after, test } from "node:test";

import { signingKey } from "restante-agent";
import { Unauthenticated } from "restante-agent/errors";

import { createFixture, importLib, problem, withoutEd25519 } from "./support.mjs";

const { signatureHeaders, importKey, generateKeyPair } = await importLib("signing");
const { FileState } = await importLib("node_state");
const VECTORS = JSON.parse(await readFile(process.env.VECTORS, "utf8"));
const COMPONENT_ORDERS = ['("@method" "@path" "@authority"', '("@method" "@path" "@query" "@authority"'];
const VERIFY = {
  ed25519: [{ name: "Ed25519" }],
  "ecdsa-p256-sha256": [{ name: "ECDSA", namedCurve: "P-256", hash: "SHA-256" }],
  "rsa-pss-sha512": [{ name: "RSA-PSS", hash: "SHA-512", saltLength: 64 }],
  "hmac-sha256": [{ name: "HMAC", hash: "SHA-256" }],
};

/** Return whether a vector is valid and uses this SDK's component order and a SHA-256 digest. */
function isSupportedVector({ expected, message }) {
  const fields = Object.fromEntries(message.headers.map(([name, value]) => [name, value.trim()]));
  const names = (fields["Signature-Input"] ?? "").replace("sig1=", "").split(")")[0];
  const digest = fields["Content-Digest"] ?? "";
  return (
    expected === "valid" &&
    COMPONENT_ORDERS.includes(names.replace(/ "content-digest"$/, "")) &&
    digest.startsWith("sha-256=") &&
    !digest.includes(",")
  );
}

const base64 = (text) => Uint8Array.from(Buffer.from(text, "base64"));
const verifies = async (algorithm, format, key, signature, base) => {
  const [parameters] = VERIFY[algorithm];
  const imported = await crypto.subtle.importKey(format, key, parameters, false, ["verify"]);
  return crypto.subtle.verify(
    parameters,
    imported,
    base64(/^sig1=:(.*):$/.exec(signature)[1]),
    new TextEncoder().encode(base),
  );
};

test("signatures match the test vectors for three key types", async () => {
  const vectors = VECTORS.profile_vectors.filter(isSupportedVector);
  const used = new Set();
  for (const { id, message, signature_base: base } of vectors) {
    const fields = Object.fromEntries(message.headers.map(([name, value]) => [name.toLowerCase(), value.trim()]));
    const signatureInput = fields["signature-input"];
    const parameter = (name) => new RegExp(`;${name}="?([^";]*)`).exec(signatureInput)[1];
    const testKey = VECTORS.profile_keys.find(({ keyid }) => keyid === parameter("keyid"));
    const key = await importKey(testKey.alg, createPrivateKey(testKey.private_pem).export({ format: "jwk" }));
    const actual = await signatureHeaders(signingKey(testKey.keyid, testKey.alg, key), {
      created: Number(parameter("created")),
      expires: Number(parameter("expires")),
      method: message.method,
      target: message.target,
      authority: message.authority.toLowerCase().replace(/:443$/, ""),
      body: message.body_b64 === undefined ? new TextEncoder().encode(message.body ?? "") : base64(message.body_b64),
      nonce: parameter("nonce"),
    });
    assert.equal(actual["signature-input"], signatureInput, id);
    assert.equal(actual["content-digest"], fields["content-digest"], id);
    if (testKey.alg === "ed25519") assert.equal(actual.signature, fields.signature, id);
    const spki = createPublicKey(testKey.public_pem).export({ format: "der", type: "spki" });
    assert.ok(await verifies(testKey.alg, "spki", spki, actual.signature, base), id);
    used.add(testKey.alg);
  }
  assert.ok(vectors.length >= 16 && used.size === 3, `${vectors.length}`);
});

/** Make the fake server require and verify signatures. `offset` is its clock minus the client's, in seconds. */
function requireSignatures(fixture, { offset = 0 } = {}) {
  const server = { keys: new Map(), keysCreated: 0, errors: [], nonces: [], algorithms: [], outages: 0, offset };
  const { inbox, clock } = fixture;
  const date = () => ({ date: new Date((clock.wall() + server.offset) * 1000).toUTCString() });
  inbox.before = async (request) => {
    if (request.path === "/oauth/token") return null;
    if (request.path.endsWith("/signing-keys")) {
      server.keysCreated += 1;
      const key_id = `key_${server.keysCreated}`;
      const jwk = request.body.public_jwk;
      const secret = `secret of ${key_id}`;
      server.keys.set(key_id, jwk ?? secret);
      const expires_at = jwk ? null : new Date((clock.wall() + server.offset + 86_400) * 1000).toISOString();
      return { status: 201, headers: date(), body: { key_id, expires_at, ...(!jwk && { secret }) } };
    }
    const slug = await findSignatureError(request, server, clock.wall() + server.offset);
    if (slug) {
      server.errors.push(slug);
      return problem(401, slug, {}, date());
    }
    return server.outages-- > 0 ? problem(503, "overloaded") : null;
  };
  const { fetch } = inbox;
  // The hooks of FakeInbox are synchronous, so verify the signature before calling it.
  fixture.client.core.fetch = async (url, options) => {
    const { pathname } = new URL(url);
    const body = options.body && pathname !== "/oauth/token" ? JSON.parse(options.body) : options.body;
    const response = await before({ path: pathname, url, ...options, body, text: options.body ?? "" });
    inbox.before = () => response;
    return fetch(url, options);
  };
  const { before } = inbox;
  return server;
}

async function findSignatureError({ method, url, headers, text }, server, now) {
  const signatureInput = headers["signature-input"];
  if (!signatureInput) return "signature-missing";
  const parameter = (name) => new RegExp(`;${name}="?([^";]*)`).exec(signatureInput)[1];
  if (now > Number(parameter("expires"))) return "signature-expired";
  if (now < Number(parameter("created")) - 30) return "signature-not-yet-valid";
  const key = server.keys.get(parameter("keyid"));
  if (!key) return "signature-unknown-key";
  const { pathname, search, host } = new URL(url);
  const digest = Buffer.from(await crypto.subtle.digest("SHA-256", new TextEncoder().encode(text))).toString("base64");
  assert.equal(headers["content-digest"], `sha-256=:${digest}:`);
  const lines = [`"@method": ${method}`, `"@path": ${pathname}`, ...(search ? [`"@query": ${search}`] : [])];
  lines.push(`"@authority": ${host}`, `"content-digest": ${headers["content-digest"]}`);
  const base = [...lines, `"@signature-params": ${signatureInput.replace("sig1=", "")}`].join("\n");
  const algorithm = typeof key === "string" ? "hmac-sha256" : key.kty === "OKP" ? "ed25519" : "ecdsa-p256-sha256";
  const [format, material] = typeof key === "string" ? ["raw", new TextEncoder().encode(key)] : ["jwk", key];
  if (!(await verifies(algorithm, format, material, headers.signature, base))) return "signature-invalid";
  server.nonces.push(parameter("nonce"));
  server.algorithms.push(algorithm);
  return null;
}

const tempDir = await mkdtemp(join(tmpdir(), "restante-js-"));
after(() => rm(tempDir, { recursive: true }));
let directoryCount = 0;
const openFileState = (stateDir = join(tempDir, String(++directoryCount))) =>
  FileState.open({ origin: "http://localhost:8000", agentId: "agt_1", stateDir });

test("the client starts signing with Ed25519 when required, and signs each retry again", async () => {
  const fixture = createFixture({ state: await openFileState() });
  const server = requireSignatures(fixture);
  await fixture.client.inbox.stats();
  server.outages = 2;
  await fixture.client
    .receipts.list({ correlationId: "a/b c+d%'é", limit: 5 })
    .catch((error) => assert.equal(error.status, 404));
  await fixture.client.claim({ limit: 1 });
  assert.deepEqual(server.errors, ["signature-missing"]);
  assert.equal(server.keysCreated, 1);
  assert.equal(server.nonces.length, 5);
  assert.equal(new Set(server.nonces).size, 5);
  assert.deepEqual(new Set(server.algorithms), new Set(["ed25519"]));
  assert.equal(fixture.inbox.tokens, 2, "Creating a key needs a fresh token.");
});

test("the client falls back to P-256 if WebCrypto lacks Ed25519", async () => {
  const fixture = createFixture({ state: await openFileState(), sign: true });
  const server = requireSignatures(fixture);
  await withoutEd25519(() => fixture.client.inbox.stats());
  assert.deepEqual(server.algorithms, ["ecdsa-p256-sha256"]);
  assert.deepEqual(server.errors, []);
});

test("processes share one key file, and ignore it if other users can read it", async () => {
  const directory = join(tempDir, "shared");
  let server;
  const call = async () => {
    const fixture = createFixture({ state: await openFileState(directory) });
    const previous = server;
    server = requireSignatures(fixture);
    if (previous) Object.assign(server, { keys: previous.keys, keysCreated: previous.keysCreated });
    await fixture.client.inbox.stats();
    await fixture.client.close();
  };
  for (let n = 0; n < 3; n += 1) await call();
  assert.equal(server.keysCreated, 1);
  assert.deepEqual(server.errors, [], "A stored key is used from the first request.");
  const [agent] = await readdir(directory);
  const path = join(directory, agent, "signing-key.json");
  assert.equal((await stat(path)).mode & 0o777, 0o600);
  await chmod(path, 0o644);
  await call();
  assert.equal(server.keysCreated, 2);
});

test("two processes that start together create one key", async () => {
  const directory = join(tempDir, "at-once");
  const keys = new Map();
  let keysCreated = 0;
  const both = await Promise.all(
    [0, 1].map(async () => createFixture({ state: await openFileState(directory), sign: true })),
  );
  const servers = both.map((fixture) => Object.assign(requireSignatures(fixture), { keys }));
  await Promise.all(both.map(({ client }) => client.inbox.stats()));
  for (const server of servers) keysCreated += server.keysCreated;
  assert.equal(keysCreated, 1);
  await Promise.all(both.map(({ client }) => client.close()));
});

test("a revoked key is replaced, unless it is the application's own key", async () => {
  const fixture = createFixture({ state: await openFileState(), sign: true });
  const server = requireSignatures(fixture);
  await fixture.client.inbox.stats();
  server.keys.clear();
  await fixture.client.inbox.stats();
  assert.equal(server.keysCreated, 2);
  const { algorithm, privateKey, publicJwk } = await generateKeyPair(false);
  const ownKey = createFixture({ sign: signingKey("key_mine", algorithm, privateKey) });
  const ownKeyServer = requireSignatures(ownKey);
  ownKeyServer.keys.set("key_mine", publicJwk);
  await ownKey.client.inbox.stats();
  ownKeyServer.keys.clear();
  await assert.rejects(ownKey.client.inbox.stats(), Unauthenticated);
  assert.equal(ownKeyServer.keysCreated, 0);
});

for (const offset of [-7200, 7200]) {
  test(`a clock skew of ${offset} s is corrected from the server's Date header`, async () => {
    const fixture = createFixture({ state: await openFileState(), sign: true });
    const server = requireSignatures(fixture, { offset });
    await fixture.client.inbox.stats();
    await fixture.client.inbox.stats();
    assert.equal(server.errors.length, 1);
    assert.match(server.errors[0], /expired|not-yet-valid/);
    assert.equal(server.keysCreated, 1);
  });
}

test("a client without durable state signs with a shared secret and replaces it before expiry", async () => {
  const fixture = createFixture({ sign: true });
  const server = requireSignatures(fixture);
  for (const hours of [0, 17, 2]) {
    fixture.clock.seconds += hours * 3600;
    await fixture.client.inbox.stats();
  }
  assert.deepEqual(server.algorithms, ["hmac-sha256", "hmac-sha256", "hmac-sha256"]);
  assert.equal(server.keysCreated, 2);
});

test("a client with sign: false and a service never sign", async () => {
  for (const options of [{ sign: false }, { sign: true, clientId: "svc_1" }]) {
    const fixture = createFixture(options);
    const server = requireSignatures(fixture);
    await assert.rejects(fixture.client.receipts.list({}), (error) => error.slug === "signature-missing");
    assert.equal(server.keysCreated, 0);
  }
});

/** Pass the requests whose URL ends with `path` to `handle`, with a function that sends them. */
function intercept({ client: { core } }, path, handle) {
  const { fetch } = core;
  core.fetch = async (url, options) =>
    url.endsWith(path) ? handle(() => fetch(url, options), options) : fetch(url, options);
}

const refuse = (status, slug) => Response.json({ type: `/problems/${slug}`, status }, { status });

for (const path of ["/signing-keys", "/stats"]) {
  test(`a call survives a sleep before each of many requests to ${path}`, async () => {
    const fixture = createFixture({ sign: true });
    const server = requireSignatures(fixture);
    let sleeps = 16;
    intercept(fixture, path, (send) => {
      if (sleeps-- <= 0) return send();
      fixture.clock.seconds += 1800;
      return path === "/stats" ? send() : refuse(403, "token-too-old");
    });
    await fixture.client.inbox.stats();
    assert.ok(sleeps < 0 && !server.errors.includes("signature-not-yet-valid"));
  });
}

test("concurrent requests correct the clock once", async () => {
  const fixture = createFixture({ sign: true });
  const server = requireSignatures(fixture, { offset: 7200 });
  await Promise.all([1, 2, 3, 4].map(() => fixture.client.inbox.stats()));
  assert.deepEqual(new Set(server.errors), new Set(["signature-expired"]));
});

test("a request that the browser repeated is signed again", async () => {
  const fixture = createFixture({ sign: true });
  requireSignatures(fixture);
  const responses = [refuse(401, "signature-nonce-replayed")];
  intercept(fixture, "/stats", (send) => responses.pop() ?? send());
  await fixture.client.inbox.stats();
});

test("a refused key is an access error, and the next call registers the same key", async () => {
  const fixture = createFixture({ state: await openFileState(), sign: true });
  requireSignatures(fixture);
  const bodies = new Set();
  let isRefused = true;
  intercept(fixture, "/signing-keys", (send, { body }) => {
    bodies.add(body);
    return isRefused ? refuse(403, "token-too-old") : send();
  });
  await assert.rejects(fixture.client.inbox.stats(), (error) => error instanceof Unauthenticated && error.status === 403);
  isRefused = false;
  await fixture.client.inbox.stats();
  assert.equal(bodies.size, 1);
});

test("a client signs with a shared secret if its agent has four public keys", async () => {
  const fixture = createFixture({ state: await openFileState(), sign: true });
  const server = requireSignatures(fixture);
  intercept(fixture, "/signing-keys", (send, { body }) => (body === "{}" ? send() : refuse(409, "too-many-keys")));
  await fixture.client.inbox.stats();
  assert.deepEqual(server.algorithms, ["hmac-sha256"]);
});
