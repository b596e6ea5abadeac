/** Receiving webhooks, in any web framework. */
import type { JsonObject } from "./types/wire.js";

/** The request is forged, expired or replayed. Respond with 401. */
export class VerificationError extends Error {}

/** A JSON Web Key Set (RFC 7517). */
export type Jwks = { keys: JsonWebKey[] };
/**
 * For a delivery, `id` is the event ID, which stays the same when the server retries. For a challenge, respond with 200
 * and `response` as the application/json body. A verified test delivery from the console also has the kind "challenge".
 */
export type Received = { kind: "delivery"; id: string; body: JsonObject } | { kind: "challenge"; response: string };

/** Verifies a callback's requests and answers its challenges. */
export class Receiver {
  /**
   * @param secrets The callback's secrets, newest first. Pass both during a rotation.
   * @param options.jwks The server's key set (/oauth/jwks.json), or a function that fetches it. Without it, only the
   *   Standard Webhooks signature is checked, and not the RFC 9421 signature.
   * @param options.clock Returns the current Unix time in seconds.
   * @throws {ConfigurationError} If `secrets` is empty or a secret is malformed.
   */
  constructor(secrets: string[], options?: { jwks?: Jwks | (() => Jwks | Promise<Jwks>) | null; clock?: () => number });
  /**
   * Verify a request. Each signed delivery is accepted once.
   * @param url The full URL that the server requested, including the query.
   * @param body The raw bytes of the request body.
   * @throws {VerificationError} If verification fails. Errors from the `jwks` function also propagate; respond to those with
   *   5xx.
   */
  receive(method: string, url: string, headers: Headers | Record<string, unknown>, body: Uint8Array): Promise<Received>;
}
