/** The handler of the JavaScript worker and receiver in the scenarios. */
import { Ask, Outage } from "restante-agent";

export async function handle(delivery) {
  const { event, payload, answer } = delivery;
  if (payload.ask && !answer) {
    delivery.report({ step: "asking" });
    return new Ask(payload.ask, { text: "Continue?" });
  }
  const response = await (await fetch(`${process.env.SERVICE_URL}/${event.sequence_number}`)).text();
  if (["down", "limited"].includes(response)) throw new Outage(response, 1);
  if (response !== "ok") throw new RangeError(response);
  return answer ? answer.result : 404; // A result, and not an HTTP status.
}
