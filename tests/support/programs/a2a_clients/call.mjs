// Make one call with the official JavaScript client, and print each result as a line of JSON.
// Usage: node call.mjs AGENT_URL CLIENT_ID CLIENT_SECRET METHOD PARAMS
import * as types from "@a2a-js/sdk";
import { ClientFactory, JsonRpcTransportFactory } from "@a2a-js/sdk/client";
import * as errors from "@a2a-js/sdk/errors";

const [url, clientId, secret, method, params] = process.argv.slice(2);
const METHODS = {
  SendMessage: ["sendMessage", types.SendMessageRequest, types.Task],
  SendStreamingMessage: ["sendMessageStream", types.SendMessageRequest, types.StreamResponse],
  SubscribeToTask: ["resubscribeTask", types.SubscribeToTaskRequest, types.StreamResponse],
  GetTask: ["getTask", types.GetTaskRequest, types.Task],
  ListTasks: ["listTasks", types.ListTasksRequest, types.ListTasksResponse],
  CancelTask: ["cancelTask", types.CancelTaskRequest, types.Task],
};

async function fetchToken(card) {
  const [name] = Object.keys(card.securityRequirements[0].schemes);
  const { tokenUrl } = card.securitySchemes[name].scheme.value.flows.flow.value;
  const response = await fetch(tokenUrl, {
    method: "POST",
    headers: { Authorization: `Basic ${btoa(`${clientId}:${secret}`)}` },
    body: new URLSearchParams({ grant_type: "client_credentials", resource: new URL("/a2a", url) }),
  });
  return (await response.json()).access_token;
}

async function* call() {
  // The client resolves the card's path as a relative URL, so the base needs a trailing slash.
  const factory = new ClientFactory({ transports: [new JsonRpcTransportFactory()] });
  const client = await factory.createFromUrl(`${url}/`);
  const card = await client.getAgentCard();
  if (method === "GetAgentCard") return yield types.AgentCard.toJSON(card);
  const [name, request, response] = METHODS[method];
  const serviceParameters = { Authorization: `Bearer ${await fetchToken(card)}` };
  const outcome = client[name](request.fromJSON(JSON.parse(params)), { serviceParameters });
  for await (const result of response === types.StreamResponse ? outcome : [outcome]) {
    yield response.toJSON(result);
  }
}

try {
  for await (const result of call()) console.log(JSON.stringify({ result }));
} catch (error) {
  const types = Object.keys(errors).filter(
    (name) => name.endsWith("Error") && errors[name].prototype && error instanceof errors[name],
  );
  console.log(JSON.stringify({ error: { types, message: error.message } }));
}
