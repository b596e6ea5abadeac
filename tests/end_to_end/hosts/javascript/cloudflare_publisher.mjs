/** A Cloudflare Worker whose requests share a client. */
import { Client } from "restante-agent";

const client = new Client();

const ACTIONS = {
  "/abandon": () => void client.publish(client.agentId, {}),
  "/publish": () => client.publish(client.agentId, {}),
  "/fail": () => client.memory.get("missing").catch((error) => console.log(`The error is ${error.name}.`)),
};

export default {
  async fetch(request) {
    await ACTIONS[new URL(request.url).pathname]();
    return new Response();
  },
};
