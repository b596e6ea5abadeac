/** Receiving the events that the server posts to a callback (an outbound webhook). */
import type { AgentOptions, Handler } from "./types/agent.js";
import type { Client } from "./types/client.js";
import type { JsonObject } from "./types/wire.js";

/** The request is forged, expired or replayed. Respond with 401 and no body. */
export class VerificationError extends Error {}

/** A JSON Web Key Set (RFC 7517). */
export type Jwks = { keys: JsonWebKey[] };
/**
 * A message is an event or a notification. An event's `id` is the same in each retry. For a challenge, respond with 200
 * and `response` as the application/json body. A verified test delivery from the console also has the kind "challenge".
 */
export type Received = { kind: "message"; id: string; body: JsonObject } | { kind: "challenge"; response: string };

/** The options of a Verifier. */
export interface VerifierOptions {
  /** The callback's secrets, newest first. Pass both during a rotation. Default: RESTANTE_CALLBACK_SECRET. */
  secrets?: (string | undefined)[];
  /** The server's key set (/oauth/jwks.json) or a function that fetches it, to also verify the RFC 9421 signature. */
  jwks?: Jwks | (() => Jwks | Promise<Jwks>) | null;
}

/** The options of a Receiver. */
export interface ReceiverOptions extends VerifierOptions, Pick<AgentOptions, "sendTraces" | "outageErrors" | "log"> {
  /** Saves steps, and sends a question or a Turn. Nothing else needs credentials. Default: `new Client()`, created on first use. */
  client?: Client;
  /** With `jwks`, the public scheme and host of the callback, if a proxy changes them. */
  origin?: string;
}

/** A callback's endpoint. It answers challenges, verifies deliveries and calls the same handler as an Agent. */
export class Receiver {
  /**
   * @param handler It can run for several events at once. Its signal is aborted at the callback's timeout.
   * @throws {ConfigurationError} If an argument is of the wrong kind. While the secret is missing, requests get 503.
   */
  constructor(handler: Handler, options?: ReceiverOptions);
  /** Handle a request of `node:http` or a framework on top of it. The body must be unread, or kept in `rawBody`. */
  readonly handleNode: (
    request: AsyncIterable<Uint8Array> & { method?: string; url?: string; headers: object },
    response: { writeHead(status: number, headers: Record<string, string>): unknown; end(body?: string): unknown },
  ) => Promise<void>;
  /** Handle a request of a server that uses the Fetch API. */
  readonly fetch: (request: Request) => Promise<Response>;
}

/** Only verifies requests. Use it for the mode "notify", or to respond with 202 and settle the event later. */
export class Verifier {
  constructor(options?: VerifierOptions);
  /**
   * Verify a request. Each signed delivery is accepted once.
   * @param url The full URL that the server requested, including the query.
   * @param body The raw bytes of the request body.
   * @throws {ConfigurationError} If a secret is missing or malformed.
   * @throws {VerificationError} If verification fails. Errors from the `jwks` function also propagate; respond to those with
   *   5xx.
   */
  verify(method: string, url: string, headers: Headers | Record<string, unknown>, body: Uint8Array): Promise<Received>;
}
