/** Unit test a handler without a server or credentials. */
import type { Delivery, HandlerResult, StopReason } from "./types/agent.js";
import type * as wire from "./types/wire.js";

type CamelCase<Name> = Name extends `${infer Head}_${infer Tail}` ? `${Head}${Capitalize<CamelCase<Tail>>}` : Name;
/** Any fields of a response, in camel case or under their own names. */
type Overrides<Fields> = { [Name in keyof Fields as Name | CamelCase<Name>]?: Fields[Name] };

/** The options of makeDelivery(). They include the event's fields, such as `type`, `attempts` and `steps`. */
export interface DeliveryOptions extends Overrides<Omit<wire.ClaimedEvent, "payload" | "answer" | "producer">> {
  /**
   * A person's decision: "accept", "decline", or an object such as `{ decision: "edit", value: 5 }`. For any other
   * ending, pass fields of an answer, such as `{ status: "expired" }`, or `{ result: 42 }` for an agent's result.
   */
  answer?:
    | "accept"
    | "decline"
    | ({ decision?: "accept" | "edit" | "respond" | "decline"; value?: unknown } & Overrides<wire.Answer>)
    | null;
  /** The Ask that was answered, or its payload. Accepting it gives its `proposal`. */
  question?: HandlerResult;
  producer?: Partial<wire.Producer>;
  /** Why the handler must stop. It also aborts the delivery's signal. */
  stopReason?: StopReason | null;
}

/**
 * Build the Delivery of a new event's first attempt. The handler gets a copy of `payload`, as JSON.
 * Steps need no server. Pass saved results as `steps`, and read those of a run from `delivery.event.steps`.
 * @example
 * const question = await handle(makeDelivery({ order: 7 }));
 * assert.deepStrictEqual(question, new Ask("approvals", { text: "Refund order 7?" }));
 * assert.equal(await handle(makeDelivery({ order: 7 }, { answer: "accept", question })), "refunded");
 * @throws {ConfigurationError} If the payload is not an object, or an option, decision or stop reason is unknown.
 */
export function makeDelivery<Payload extends object = any>(
  payload?: Payload,
  options?: DeliveryOptions,
): Delivery<Payload>;

// biome-ignore lint/complexity/noUselessEmptyExport: Without this, a declaration file exports all its types.
export {};
