// Claims and acknowledges one event with the official TypeScript client, and prints what it saw.
// The argument is JSON: {modules, mode, url, token} for HTTP, or {modules, mode, command, args, env}.
import { createRequire } from "node:module";

const options = JSON.parse(process.argv[2]);
const require = createRequire(`${options.modules}/`);
const { Client, StreamableHTTPClientTransport } = require("@modelcontextprotocol/client");
const { StdioClientTransport } = require("@modelcontextprotocol/client/stdio");

const transport = options.url
  ? new StreamableHTTPClientTransport(new URL(options.url), {
      requestInit: { headers: { Authorization: `Bearer ${options.token}` } },
    })
  : new StdioClientTransport({ command: options.command, args: options.args, env: options.env });
const client = new Client({ name: "test", version: "1" }, { versionNegotiation: { mode: options.mode } });
await client.connect(transport);

const { tools } = await client.listTools();
const claim = await client.callTool({ name: "claim", arguments: {} });
const [{ lease }] = claim.structuredContent.leases;
const failure = await client.callTool({ name: "ack", arguments: { lease: "unknown" } });
await client.callTool({ name: "ack", arguments: { lease, result: "done" } });
console.log(
  JSON.stringify({
    version: client.getNegotiatedProtocolVersion(),
    tools: tools.map((tool) => tool.name),
    text: claim.content[0].text,
    failed: failure.isError,
  }),
);
await client.close();
