"""An OpenAI Agents SDK agent with default timeouts. Arguments: the model's URL, the MCP config."""

from __future__ import annotations

import asyncio
import json
import sys
from pathlib import Path

from agents import Agent, OpenAIResponsesModel, Runner, set_tracing_disabled
from agents.mcp import MCPServerStdio
from openai import AsyncOpenAI

SETTINGS = json.loads(Path(sys.argv[2]).read_text())["mcpServers"]["restante"]


async def main() -> None:
    set_tracing_disabled(True)
    model = OpenAIResponsesModel("scripted", AsyncOpenAI(base_url=f"{sys.argv[1]}/v1", api_key="-"))
    server = MCPServerStdio(SETTINGS)
    # The same timeout covers the start of Python, which a busy test machine can exceed.
    default, server.client_session_timeout_seconds = server.client_session_timeout_seconds, 60
    async with server:
        server.session._session_read_timeout_seconds = default
        agent = Agent(name="worker", model=model, mcp_servers=[server])
        await Runner.run(agent, "Check your inbox.", max_turns=50)


asyncio.run(main())
