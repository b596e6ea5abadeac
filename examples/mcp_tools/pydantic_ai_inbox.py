"""Let a Pydantic AI agent handle the waiting events with MCP tools. Set MODEL and its API key.

pip install ./sdk/python "pydantic-ai-slim[mcp]" "pydantic-ai-slim[openai]"
source instance/demo-agent.env
python examples/mcp_tools/pydantic_ai_inbox.py
"""

import os

from fastmcp.client.transports import StdioTransport
from pydantic_ai import Agent
from pydantic_ai.mcp import MCPToolset

PROMPT = "Claim the events in your inbox. Answer questions and greetings, and reject anything else."
settings = {name: value for name, value in os.environ.items() if name.startswith("RESTANTE_")}
server = StdioTransport("restante-agent", ["mcp"], env=settings)

assistant = Agent(os.environ["MODEL"], toolsets=[MCPToolset(server, init_timeout=60)])
print(assistant.run_sync(PROMPT).output)
