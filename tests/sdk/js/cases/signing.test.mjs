/** Request signatures: the RFC 9421 test vectors, when the client signs, and with which key. */
import assert from "node:assert/strict";
import { createHash, createHmac } from "node:crypto";
import { readFile } from "node:fs/promises";
import { test } from "node:test";

import { createFixture, importLib, problem } from "./support.mjs";

const { signatureHeaders, importSigningKey } = await importLib("signing");
const VECTORS = JSON.parse(await readFile(process.env.VECTORS, "utf8"));
const COMPONENT_ORDERS = ['("@method" "@path" "@authority"', '("@method" "@path" "@query" "@authority"'];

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
const sign = (secret, base) => `sig1=:${createHmac("sha256", secret).update(base).digest("base64")}:`;

test("signatures match the test vectors", async () => {
  const vectors = VECTORS.profile_vectors.filter(isSupportedVector);
  for (const { id, message, signature_base: base } of vectors) {
    const fields = Object.fromEntries(message.headers.map(([name, value]) => [name.toLowerCase(), value.trim()]));
    const signatureInput = fields["signature-input"];
    const parameter = (name) => new RegExp(`;${name}="?([^";]*)`).exec(signatureInput)[1];
    const actual = await signatureHeaders(await importSigningKey(parameter("keyid"), "secret"), {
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
    assert.equal(actual.signature, sign("secret", base), id);
  }
  assert.ok(vectors.length >= 16, `${vectors.length}`);
});

/** Return the response to the token request with this number. */
function createGrant(number, issuer) {
  const claims = Buffer.from(JSON.stringify({ iss: issuer })).toString("base64url");
  const key = { signing_key_id: `key_${number}`, signing_key: `rstk_${number}` };
  return { access_token: `token-${number}.${claims}.${number}`, expires_in: 600, ...key };
}

/** Make the fake server require and verify signatures. `offset` is its clock minus the client's, in seconds. */
function requireSignatures({ client: { core }, inbox, clock }, { offset = 0, issuer = core.baseUrl } = {}) {
  const server = { tokens: 0, errors: [], nonces: [], keyIds: [], outages: 0, isRequired: true };
  const respond = (url, { method, headers, body = "" }) => {
    if (url.endsWith("/oauth/token")) return { status: 200, body: createGrant(++server.tokens, issuer) };
    if (!headers.signature && (method === "GET" || !server.isRequired)) return null;
    const now = clock.wall() + offset;
    const slug = findSignatureError({ method, url, headers, body }, server, now);
    if (!slug) return server.outages-- > 0 ? problem(503, "overloaded") : null;
    server.errors.push(slug);
    return problem(401, slug, /expired|not-yet/.test(slug) ? { server_time: Math.floor(now) } : {});
  };
  const { fetch } = core;
  core.fetch = (url, options) => {
    const response = respond(url, options);
    inbox.before = () => response;
    return fetch(url, options);
  };
  return server;
}

function findSignatureError({ method, url, headers, body }, server, now) {
  const signatureInput = headers["signature-input"];
  if (!signatureInput) return "signature-missing";
  const parameter = (name) => new RegExp(`;${name}="?([^";]*)`).exec(signatureInput)[1];
  if (now > Number(parameter("expires"))) return "signature-expired";
  if (now < Number(parameter("created")) - 30) return "signature-not-yet-valid";
  const grant = createGrant(headers.authorization.split(".")[2]);
  if (parameter("keyid") !== grant.signing_key_id) return "signature-unknown-key";
  const { pathname, host } = new URL(url);
  const base = [
    `"@method": ${method}`,
    `"@path": ${pathname}`,
    `"@authority": ${host}`,
    `"content-digest": sha-256=:${createHash("sha256").update(body).digest("base64")}:`,
    `"@signature-params": ${signatureInput.replace("sig1=", "")}`,
  ].join("\n");
  if (headers.signature !== sign(grant.signing_key, base)) return "signature-invalid";
  server.nonces.push(parameter("nonce"));
  server.keyIds.push(parameter("keyid"));
  return null;
}

test("the client signs from its first write, signs each retry again, and signs no read", async () => {
  const fixture = createFixture();
  const server = requireSignatures(fixture);
  server.outages = 2;
  await fixture.client.claim();
  await fixture.client.inbox.stats();
  assert.deepEqual([server.errors, server.tokens, new Set(server.nonces).size], [[], 1, 3]);
});

test("the key is replaced with its token", async () => {
  const fixture = createFixture();
  const server = requireSignatures(fixture);
  for (const seconds of [0, 500, 50, 86_400]) {
    fixture.clock.seconds += seconds;
    await fixture.client.claim();
  }
  assert.deepEqual([server.errors, server.keyIds], [[], ["key_1", "key_1", "key_2", "key_3"]]);
});

test("a client at another address than the public URL signs only if it must", async () => {
  const fixture = createFixture();
  const server = requireSignatures(fixture, { issuer: "https://inbox.example.com" });
  server.isRequired = false;
  await fixture.client.claim();
  assert.deepEqual(server.keyIds, []);
  server.isRequired = true;
  await fixture.client.claim();
  assert.deepEqual(server.keyIds, ["key_1"]);
});

test("a token function hands over the key, and an error says if it does not", async () => {
  let grant = createGrant(7);
  const fixture = createFixture({ clientSecret: undefined, token: async () => grant });
  const server = requireSignatures(fixture);
  await fixture.client.claim();
  assert.deepEqual(server.keyIds, ["key_7"]);
  grant = { access_token: grant.access_token };
  fixture.client.forgetTokens();
  await assert.rejects(fixture.client.claim(), /including signing_key_id and signing_key/);
});

for (const offset of [-7200, 7200]) {
  test(`a clock skew of ${offset} s is corrected from the server's time`, async () => {
    const fixture = createFixture();
    const server = requireSignatures(fixture, { offset });
    await fixture.client.claim();
    await fixture.client.claim();
    assert.equal(server.errors.length, 1);
    assert.match(server.errors[0], /expired|not-yet-valid/);
  });
}

test("a client with sign: false never signs", async () => {
  const fixture = createFixture({ sign: false });
  requireSignatures(fixture);
  await assert.rejects(fixture.client.claim(), (error) => error.slug === "signature-missing");
});

/** Pass the claims to `handle`, with a function that sends them. */
function interceptClaims({ client: { core } }, handle) {
  const { fetch } = core;
  core.fetch = async (url, options) =>
    url.endsWith("/claim") ? handle(() => fetch(url, options)) : fetch(url, options);
}

test("a call survives a sleep before each of many requests", async () => {
  const fixture = createFixture();
  const server = requireSignatures(fixture);
  let sleeps = 16;
  interceptClaims(fixture, (send) => {
    if (sleeps-- > 0) fixture.clock.seconds += 1800;
    return send();
  });
  await fixture.client.claim();
  assert.ok(sleeps < 0 && !server.errors.includes("signature-not-yet-valid"));
});

test("concurrent requests correct the clock once", async () => {
  const fixture = createFixture();
  const server = requireSignatures(fixture, { offset: 7200 });
  await Promise.all([1, 2, 3, 4].map(() => fixture.client.claim()));
  assert.deepEqual(new Set(server.errors), new Set(["signature-expired"]));
});

test("a request that the browser repeated is signed again", async () => {
  const fixture = createFixture();
  requireSignatures(fixture);
  const responses = [Response.json({ type: "/problems/signature-nonce-replayed", status: 401 }, { status: 401 })];
  interceptClaims(fixture, (send) => responses.pop() ?? send());
  await fixture.client.claim();
});
