// Send a message with the official A2A client, which needs Node.js 20 or newer.
// It finds the agent card only if the agent's URL ends with a slash.
//
//     npm install @a2a-js/sdk
//     source instance/demo-producer.env
//     node examples/a2a_client.mjs http://127.0.0.1:8000/a2a/AGENT_ID/

import { Message } from "@a2a-js/sdk";
import { ClientFactory } from "@a2a-js/sdk/client";

const { RESTANTE_URL, RESTANTE_CLIENT_ID, RESTANTE_CLIENT_SECRET } = process.env;
const response = await fetch(`${RESTANTE_URL}/oauth/token`, {
  method: "POST",
  headers: { Authorization: `Basic ${btoa(`${RESTANTE_CLIENT_ID}:${RESTANTE_CLIENT_SECRET}`)}` },
  body: new URLSearchParams({ grant_type: "client_credentials", resource: `${RESTANTE_URL}/a2a` }),
});
const serviceParameters = { Authorization: `Bearer ${(await response.json()).access_token}` };

const client = await new ClientFactory().createFromUrl(process.argv[2]);
const message = Message.fromJSON({
  messageId: crypto.randomUUID(),
  role: "ROLE_USER",
  parts: [{ text: "A table for 5, please." }],
});
const task = await client.sendMessage({ message }, { serviceParameters });
console.log(task.artifacts[0].parts[0].content.value);
