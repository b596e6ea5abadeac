// Print the names of the tools in a request to Vertex AI. The argument is the MCP connection as JSON.
import { ChatVertexAI } from "@langchain/google-vertexai";
import { MultiServerMCPClient } from "@langchain/mcp-adapters";

const client = new MultiServerMCPClient({ mcpServers: { restante: JSON.parse(process.argv[2]) } });
globalThis.fetch = async (url, options) => {
  const { tools } = await new Request(url, options).json();
  console.log(JSON.stringify(tools[0].functionDeclarations.map(({ name }) => name)));
  return Response.json({ candidates: [{ content: { role: "model", parts: [{ text: "Hello" }] } }] });
};
try {
  const model = new ChatVertexAI({ model: "gemini-2.5-flash", apiKey: "unused", maxRetries: 0 });
  await model.bindTools(await client.getTools()).invoke("Hi");
} finally {
  await client.close();
}
