"""Let an OpenAI Agents SDK agent handle the waiting events with MCP tools. Set MODEL and its API key.

pip install ./sdk/python openai-agents
source instance/demo-agent.env
python examples/mcp_tools/openai_inbox.py
"""

import asyncio
import os

from agents import Agent, Runner
from agents.mcp import MCPServerStdio

PROMPT = "Claim the events in your inbox. Answer questions and greetings, and reject anything else."
settings = {name: value for name, value in os.environ.items() if name.startswith("RESTANTE_")}
server = {"command": "restante-agent", "args": ["mcp"], "env": settings}


async def main():
    # The timeout is longer than the longest wait of a tool, which is 55 seconds.
    async with MCPServerStdio(server, client_session_timeout_seconds=60) as inbox:
        assistant = Agent(name="Assistant", model=os.environ["MODEL"], mcp_servers=[inbox])
        run = await Runner.run(assistant, PROMPT, max_turns=50)
        print(run.final_output)


asyncio.run(main())
