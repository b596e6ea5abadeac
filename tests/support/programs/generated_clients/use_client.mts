// Call a demo server with openapi-fetch and the generated types. Each request has only its required fields.
// Usage: node use_client.mjs URL AGENT_ID SECRET
import createClient from "openapi-fetch";
import type { paths } from "./restante.js";

declare const process: { argv: string[] };
const [baseUrl, agent_id, secret] = process.argv.slice(2);

function unwrap<T>({ data, error }: { data?: T; error?: unknown }): T {
  if (data === undefined) throw new Error(JSON.stringify(error));
  return data;
}

const token = unwrap(
  await createClient<paths>({ baseUrl }).POST("/oauth/token", {
    headers: {
      Authorization: `Basic ${btoa(`${agent_id}:${secret}`)}`,
      "Content-Type": "application/x-www-form-urlencoded",
    },
    body: { grant_type: "client_credentials", scope: "agent:demo:publish agent:demo:claim" },
  }),
);
const client = createClient<paths>({ baseUrl, headers: { Authorization: `Bearer ${token.access_token}` } });

const published = unwrap(
  await client.POST("/api/v1/events", {
    body: { project: "demo", recipients: [agent_id], payload: { type: "order.created", order: 7 } },
  }),
);

const claimed = unwrap(
  await client.POST("/api/v1/agents/{agent_id}/inbox/claim", { params: { path: { agent_id } }, body: {} }),
);
const event = claimed.events.find(({ event_id }) => event_id === published.events[0].event_id);
if (event?.payload?.order !== 7) throw new Error(`The claim returned ${JSON.stringify(claimed)}.`);

const path = { agent_id, event_id: event.event_id };
const { claim_generation } = event;
unwrap(
  await client.POST("/api/v1/agents/{agent_id}/inbox/{event_id}/renew", {
    params: { path },
    body: { claim_generation, progress: { percent: 50 } },
  }),
);
const acknowledged = unwrap(
  await client.POST("/api/v1/agents/{agent_id}/inbox/{event_id}/ack", {
    params: { path },
    body: { claim_generation },
  }),
);

const assignment = unwrap(
  await client.POST("/api/v1/assignments", {
    body: { project: "demo", candidates: [agent_id], payload: { type: "order.created", order: 7 } },
  }),
);
if (!assignment.assignment_id.startsWith("asg_")) throw new Error(JSON.stringify(assignment));

export function requiredFieldsStayRequired() {
  // @ts-expect-error The payload is missing.
  return client.POST("/api/v1/assignments", { body: { project: "demo" } });
}

console.log(acknowledged.status);
