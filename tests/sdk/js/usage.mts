// Calls that TypeScript must accept, and mistakes that it must reject. This file is never run.
import { Agent, Ask, AttemptFailed, Client, type Delivery, Release, Turn } from "restante-agent";
import { Receiver } from "restante-agent/callbacks";
import { ScheduleExists } from "restante-agent/errors";
import { makeDelivery } from "restante-agent/testing";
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
new Agent(client, ({ payload, answer }: Delivery<Task>) => answer?.result ?? new Ask("approvals", payload));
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

const approve = async ({ payload, answer }: Delivery<Task>) => (answer ? 2n ** 60n : new Ask("approvals", payload));
const question = await approve(makeDelivery(task, { orderingKey: "k", event_id: "evt_1", producer: { name: "shop" } }));
await approve(makeDelivery(task, { answer: "accept", question }));
await approve(makeDelivery(task, { answer: { decision: "edit", value: 5, answeredBy: null } }));
new Agent(client, approve);
// @ts-expect-error
makeDelivery(task, { attempt: 2 });
// @ts-expect-error
makeDelivery(task, { answer: "approve" });
// @ts-expect-error
await approve(makeDelivery({ text: 5 }));

new Agent(client, async (delivery) => {
  const count: number = await delivery.step("count", () => 1);
  const draft: Promise<Task> = delivery.step("draft", async () => task);
  // @ts-expect-error: A step keeps the type of its result.
  const text: string = await delivery.step("text", async () => count);
  // @ts-expect-error: A step takes a function, not its promise.
  await delivery.step("started", draft);
  return text;
});
makeDelivery(task, { steps: makeDelivery(task, { steps: { count: 1 } }).event.steps });
await client.renew(claim[0], { step: { name: "count", result: null } });
