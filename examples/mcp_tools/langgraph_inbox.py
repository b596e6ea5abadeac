"""Let a LangGraph agent handle the waiting events with MCP tools. Set MODEL and its API key.

pip install ./sdk/python "langchain[mcp]" langchain-openai
source instance/demo-agent.env
python examples/mcp_tools/langgraph_inbox.py
"""

import asyncio
import os

from langchain.agents import create_agent
from langchain.mcp import MCPAdapter

PROMPT = "Claim the events in your inbox. Answer questions and greetings, and reject anything else."
settings = {name: value for name, value in os.environ.items() if name.startswith("RESTANTE_")}
server = {"command": "restante-agent", "args": ["mcp"], "env": settings}


async def main():
    async with MCPAdapter({"mcpServers": {"restante": server}}) as inbox:
        assistant = create_agent(os.environ["MODEL"], await inbox.list_tools())
        state = await assistant.ainvoke({"messages": [("user", PROMPT)]})
        print(state["messages"][-1].text)


asyncio.run(main())
