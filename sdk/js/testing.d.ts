/** Unit test a handler without a server or credentials. */
import type { Decision, Delivery, StopReason } from "./types/agent.js";
import type * as wire from "./types/wire.js";

type CamelCase<Name> = Name extends `${infer Head}_${infer Tail}` ? `${Head}${Capitalize<CamelCase<Tail>>}` : Name;
/** Any fields of a response, in camel case or under their own names. */
type Overrides<Fields> = { [Name in keyof Fields as Name | CamelCase<Name>]?: Fields[Name] };

/** The options of makeDelivery(). They include the event's fields, such as `type`, `attempts` and `steps`. */
export interface DeliveryOptions
  extends Overrides<Omit<wire.ClaimedEvent, "payload" | "answer" | "answers" | "producer">> {
  /**
   * The answers by the names of their questions. A person's decision is "accept", "decline", or an object such as
   * `{ decision: "edit", value: 5 }`. Accepting gives the question's `proposal`. For any other ending, pass fields of
   * an answer, such as `{ status: "expired" }`, or `{ result: 42 }` for an agent's result.
   */
  answers?: Record<
    string,
    "accept" | "decline" | ({ decision?: Decision; value?: unknown } & Overrides<wire.NamedAnswer>)
  >;
  /** With a past event, drop this step or failed call, and all later steps and answers. */
  fromStep?: string;
  producer?: Partial<wire.Producer>;
  /** Why the handler must stop. It also aborts the delivery's signal. */
  stopReason?: StopReason | null;
}

/**
 * Build the Delivery of a new event's first attempt. The handler gets a copy of `payload`, as JSON.
 * Steps need no server. After a run, `delivery.event.steps` has its results and failures, to pass as `steps`.
 *
 * In place of a payload, pass the output of `restante event show ID --json`, parsed, as text or as bytes. That supplies
 * the event with its payload, steps and answers, and the options override those. Parsing it first rounds large integers.
 * @example
 * const delivery = makeDelivery({ order: 7 }, { answers: { review: "accept" } });
 * assert.equal(await runHandler(handle, delivery), "refunded");
 * @throws {ConfigurationError} If the payload is not an object, or an option, decision or stop reason is unknown. Also
 *   if a past event has lost its payload or is redacted.
 */
export function makeDelivery<Payload extends object = any>(
  payload?: Payload | string | Uint8Array,
  options?: DeliveryOptions,
): Delivery<Payload>;

/**
 * Run a handler as a worker does, and return its result. If it waits for an answer, return undefined.
 * @param delivery A new delivery from makeDelivery().
 * @throws The handler's error, or the error with which a step or a question interrupted it, even if it caught that.
 *   If the delivery has `steps`, also a Reject with `answer_unread` for a run that completes without reading a refusal.
 */
export function runHandler<Payload, Result>(
  handler: (delivery: Delivery<Payload>) => Result,
  delivery: Delivery<Payload>,
): Promise<Awaited<Result> | undefined>;

/** Return the questions that the handler has asked, with or without an answer, by name and in order. */
export function getQuestions(delivery: Delivery): Record<string, { to: string; payload: any }>;

// biome-ignore lint/complexity/noUselessEmptyExport: Without this, a declaration file exports all its types.
export {};
