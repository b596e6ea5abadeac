// Post each event to SERVICE_URL, and wait out that service's outages.
//
//     npm install "$(npm pack --silent ./sdk/js)"
//     source instance/demo-agent.env
//     SERVICE_URL=https://example.com/api node examples/forward/forward.mjs

import { Agent, Client, Outage, parseJson, stringifyJson } from "restante-agent";

async function handle({ event }) {
  const response = await fetch(process.env.SERVICE_URL, {
    method: "POST",
    headers: { "Content-Type": "application/json" },
    body: stringifyJson(event.payload), // Keeps 64-bit integers.
    signal: AbortSignal.timeout(60_000),
  }).catch((error) => {
    throw new Outage(`The service is unreachable: ${error.message}`);
  });
  if (response.ok) return parseJson(await response.text());
  const message = `The service returned ${response.status}.`;
  const isOutage = [401, 403, 429].includes(response.status) || response.status >= 500;
  throw isOutage ? new Outage(message) : new Error(message);
}

await new Agent(new Client(), handle).run();
