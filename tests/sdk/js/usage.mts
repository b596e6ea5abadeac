// Calls that TypeScript must accept, and mistakes that it must reject. This file is never run.
import { Agent, AttemptFailed, Client, type Delivery, Release, Turn } from "restante-agent";
import { Receiver } from "restante-agent/callbacks";
import { ScheduleExists } from "restante-agent/errors";
import { getQuestions, makeDelivery, runHandler } from "restante-agent/testing";
import type { Receipt } from "restante-agent/types";

interface Task {
  text: string;
}
const task: Task = { text: "Hello" };
const client = new Client({ timeout: 30, maxRetries: 2 });
const sent = await new Client().publish("reviewer", task, { orderingKey: "k", expiresAt: new Date() });
const receipt: Receipt = await client.receipts.get(sent.event_id, { waitSeconds: 5 });
await client.publishMany([{ to: "reviewer", payload: task, backoff: { baseSeconds: 1, maxSeconds: 5 } }]);
await client.ask("approvals", task, { requirePerson: true, timeout: 600 });
await client.memory.put("last", receipt, { ifVersion: 0 });
await client.release(sent.event_id, 1, { error: new AttemptFailed("busy") });
await client.schedules
  .create("daily", "0 9 * * *", { to: "reviewer", payload: task })
  .catch((error) => error instanceof ScheduleExists);
const claim = await client.claim();
for (const event of claim) await client.ack(event, { result: claim.length });
await client.leases.settle({ ack: claim, reject: claim.events.map((event) => ({ ...event, reason: "no" })) });
await client.events.cancel(sent.event_id);
new Agent(client, (delivery) => delivery.report("half way"));
new Agent(client, ({ event }) => event.payload.text.length);
new Agent(client, ({ payload, ask }: Delivery<Task>) => ask("a", "approvals", payload, { expiresInSeconds: 60 }));
new Turn({ release: new AttemptFailed("busy", "", { delaySeconds: 5 }), memory: { task } });
const receiver = new Receiver(({ payload }: Delivery<Task>) => payload.text, { secrets: ["secret"], client });
(await receiver.fetch(new Request("https://example.com"))).status;

// @ts-expect-error: The option is misspelled.
await client.publish("reviewer", task, { orderKey: "k", priority: 1 });
// @ts-expect-error: Options are in camel case.
await client.publish("reviewer", task, { ordering_key: "k" });
// @ts-expect-error: The field is misspelled.
await client.publish({ to: "reviewer", payload: task, orderKey: "k" });
// @ts-expect-error: A failure is an AttemptFailed.
new Release({ error: { code: "busy" } });
// @ts-expect-error: The worker's state is not public.
new Agent(client, (delivery) => delivery.claimId);

const approve = async ({ payload, ask }: Delivery<Task>) => (await ask<number>("review", "approvals", payload)).value;
const delivery = makeDelivery(task, { orderingKey: "k", event_id: "evt_1", producer: { name: "shop" } });
(await runHandler(approve, delivery))?.toFixed();
getQuestions(delivery).review.payload.text;
makeDelivery(task, { answers: { a: "accept", b: { decision: "edit", value: 5, answeredBy: null }, c: { result: 1 } } });
new Agent(client, approve);
// @ts-expect-error
makeDelivery(task, { attempt: 2 });
// @ts-expect-error
makeDelivery(task, { answers: { a: "approve" } });
// @ts-expect-error
await approve(makeDelivery({ text: 5 }));

new Agent(client, async (delivery) => {
  const count: number = await delivery.step("count", () => 1);
  const draft: Promise<Task> = delivery.step("draft", async () => task);
  // @ts-expect-error: A step keeps the type of its result.
  const text: string = await delivery.step("text", async () => count);
  // @ts-expect-error: A step takes a function, not its promise.
  await delivery.step("started", draft);
  const dated = await delivery.step("dated", () => ({
    at: new Date(),
    days: [new Date()],
    note: task as Task | undefined,
  }));
  const plain: { at: string; days: string[]; note: Task | undefined } = dated;
  // @ts-expect-error: A Date becomes a string.
  dated.at.getTime();
  const nothing: null = await delivery.step("nothing", () => {});
  const parsed: Task = await delivery.step("parsed", () => JSON.parse(text));
  const stored: Receipt = await delivery.step("receipt", () => receipt);
  type Nested = string | Nested[] | { [key: string]: Nested | undefined };
  const nested: Nested = await delivery.step("nested", (): Nested => text);
  return [plain, nothing, parsed, stored, nested];
});
makeDelivery(task, { steps: makeDelivery(task, { steps: { count: 1 } }).event.steps });
await client.renew(claim[0], { step: { name: "count", result: null } });
await client.renew(claim[0], { steps: [{ name: "count", result: null }] });
await client.leases.settle({ renew: [...claim, { ...claim[0], steps: [{ name: "count", result: null }] }] });
