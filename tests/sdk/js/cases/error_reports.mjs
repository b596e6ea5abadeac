/** Report the SDK's errors to Sentry, with local variables. test_error_reports.py checks what arrives. */
import { inspect } from "node:util";

import * as Sentry from "@sentry/node";
import { Agent, Client } from "restante-agent";
import { Receiver, Verifier } from "restante-agent/callbacks";

const { MARKER: marker, AGENT_ID: clientId } = process.env;
const urls = JSON.parse(process.env.URLS);
const settings = { clientId, clientSecret: marker, timeout: 0.5, maxRetries: 0 };

Sentry.init({
  includeLocalVariables: true,
  integrations: (defaults) => [
    ...defaults.filter(({ name }) => name !== "Dedupe"),
    Sentry.localVariablesIntegration({ maxExceptionsPerSecond: 1_000_000 }),
  ],
});

/** Print a value in full, which also makes it a breadcrumb. */
const show = (value) => console.log(inspect(value, { depth: null, showHidden: true }));

async function report(action) {
  try {
    await action();
  } catch (error) {
    show(error);
    Sentry.captureException(error);
    return;
  }
  throw new Error(`${action} did not fail.`);
}

function failInApplication(orderId) {
  throw new Error(`The order ${orderId} is missing.`);
}

// Sentry attaches its debugger from another thread, and then adds the variables to each thrown error.
for (let isAttached = false; !isAttached; await new Promise(setImmediate)) {
  try {
    failInApplication(7);
  } catch (error) {
    isAttached = Object.keys(error).length > 0;
  }
}
await report(() => failInApplication(7));

for (const baseUrl of urls) {
  const client = new Client({ ...settings, baseUrl });
  await report(() => client.callbacks.create("https://hooks.example", marker, { headers: { "x-gate": marker } }));
  show([client, new Agent(client, show), new Receiver(show, { client, secrets: [marker] })]);
}

const local = { ...settings, baseUrl: urls[0] };
const remote = { ...settings, baseUrl: "https://inbox.example" };
const failWithRequest = (_url, init) => Promise.reject(Object.assign(new Error("It failed."), { init }));
const mistakes = [
  () => new Client({ ...local, clientSecret: `${marker}\n` }),
  () => new Client({ ...local, timeOut: 1 }),
  () => new Client({ ...local, clientId: `rst_${marker}`, clientSecret: clientId }).claim(),
  () => new Client({ ...local, baseUrl: `https://user:${marker}@inbox.example` }),
  () => new Client({ ...remote, proxy: `http://user:${marker}@proxy:port` }),
  () => new Client({ ...remote, proxy: urls[0].replace("//", `//user:${marker}@`) }).publish("reviewer", {}),
  () => new Client({ ...remote, proxy: urls[1].replace("//", `//user:${marker}@`) }).publish("reviewer", {}),
  () => new Client({ ...local, fetch: failWithRequest }).publish("reviewer", {}),
  () => new Client({ baseUrl: urls[0], agentId: clientId, token: () => ({ signing_key: marker }) }).claim(),
  () => new Client(local).callbacks.create("https://hooks.example", marker, { timeoutSeconds: Number.NaN }),
  () => new Client(local).callbacks.update("cb_1", { headers: { "x-gate": marker, other: Number.NaN } }),
  () => new Receiver(show, { secrets: marker }),
  () => new Verifier({ secrets: [`whsec_${marker}!`] }).verify("POST", "/", {}, new Uint8Array()),
  () => {
    process.env.RESTANTE_HEADERS = marker;
    return new Client(local);
  },
];
for (const mistake of mistakes) await report(mistake);
await Sentry.close(60_000);
