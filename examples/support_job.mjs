// Answer a customer: get facts from an agent, draft a reply, have a person review it, and send it.
// docs/how-to/run-long-tasks.md shows how to run it.

import { Agent, Client, Reject } from "restante-agent";

/** Stand in for a call to a model. */
function write(facts, wishes) {
  console.log("Writing a draft.");
  return ["Dear customer,", facts.status, ...wishes].join(" ");
}

/** Stand in for a call to an email service. */
function send(text, idempotencyKey) {
  console.log(`Sent ${idempotencyKey}: ${text}`);
}

async function handle({ event, payload, ask, step }) {
  const facts = (await ask("facts", "researcher", payload)).value;
  const wishes = [];
  for (let number = 1; number <= 10; number++) {
    const draft = await step(`draft-${number}`, () => write(facts, wishes));
    const review = await ask(`review-${number}`, "approvals", { text: "Send this reply?", proposal: draft });
    if (review.decision === "accept" || review.decision === "edit") {
      await step("send", () => send(review.value, event.event_id));
      return { sent: review.value };
    }
    if (review.decision !== "respond") return { sent: null };
    wishes.push(review.value);
  }
  return new Reject("No draft was accepted in ten rounds.");
}

await new Agent(new Client(), handle).run();
