// Logs in, calls the tool `agents` and prints the result. The SDK connects directly or via mcp-remote.
// A direct login reads the URL of its callback from standard input.
import { once } from "node:events";

const [modules, way, url] = process.argv.slice(2);
const load = (name) => import(`${modules}/@modelcontextprotocol/sdk/dist/esm/client/${name}.js`);
const { Client } = await load("index");

async function logIn() {
  const { auth } = await load("auth");
  const { StreamableHTTPClientTransport } = await load("streamableHttp");
  const saved = {};
  const redirectUrl = "com.example.app:/callback";
  const authProvider = {
    redirectUrl,
    clientMetadata: { redirect_uris: [redirectUrl] },
    clientInformation: () => saved.client,
    saveClientInformation: (client) => (saved.client = client),
    tokens: () => saved.tokens,
    saveTokens: (tokens) => (saved.tokens = tokens),
    codeVerifier: () => saved.verifier,
    saveCodeVerifier: (verifier) => (saved.verifier = verifier),
    redirectToAuthorization: (target) => console.log(target.href),
  };
  await auth(authProvider, { serverUrl: url });
  const callback = new URL(String(await once(process.stdin, "data")));
  process.stdin.destroy();
  const transport = new StreamableHTTPClientTransport(new URL(url), { authProvider });
  await transport.finishAuth(callback.searchParams.get("code"));
  saved.tokens.access_token = "expired"; // The SDK has to refresh it.
  return transport;
}

async function startProxy() {
  const { StdioClientTransport } = await load("stdio");
  const args = [`${modules}/mcp-remote/dist/proxy.js`, url];
  return new StdioClientTransport({ command: process.execPath, args, env: process.env });
}

const client = new Client({ name: "test", version: "1" });
await client.connect(await (way === "mcp-remote" ? startProxy() : logIn()));
await client.listTools();
const result = await client.callTool({ name: "agents", arguments: {} });
console.log(result.content[0].text);
await client.close();
