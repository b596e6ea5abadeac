"""Handle one event, with a new MCP server for each call. The argument is the connection as JSON."""

import asyncio
import json
import sys

from langchain_mcp_adapters.client import MultiServerMCPClient


async def main() -> None:
    client = MultiServerMCPClient({"restante": json.loads(sys.argv[1])})
    tools = {tool.name: tool for tool in await client.get_tools()}

    async def call(name: str, **arguments: object) -> dict:
        message = await tools[name].ainvoke({"type": "tool_call", "id": name, "args": arguments})
        assert message.status == "success", message.content
        return message.artifact["structured_content"]

    lease = (await call("claim"))["leases"][0]["lease"]
    # LangGraph runs the tool calls of one model response in parallel.
    await asyncio.gather(call("renew", lease=lease), call("memory_get", key="k", lease=lease))
    await call("ack", lease=lease, result={"text": "Done."})


asyncio.run(main())
