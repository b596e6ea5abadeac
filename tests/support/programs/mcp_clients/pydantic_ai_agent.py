"""A pydantic-ai agent whose FunctionModel asks the scripted model. Arguments: its URL, the MCP config."""

from __future__ import annotations

import json
import sys
from pathlib import Path
from urllib.request import urlopen

from fastmcp.client.transports import StdioTransport
from pydantic_ai import Agent
from pydantic_ai.mcp import MCPToolset
from pydantic_ai.messages import (
    ModelMessage,
    ModelResponse,
    RetryPromptPart,
    TextPart,
    ToolCallPart,
    ToolReturnPart,
)
from pydantic_ai.models.function import AgentInfo, FunctionModel


def respond(messages: list[ModelMessage], _: AgentInfo) -> ModelResponse:
    outputs = [
        part.model_response_str() if isinstance(part, ToolReturnPart) else part.model_response()
        for message in messages
        for part in message.parts
        if isinstance(part, ToolReturnPart | RetryPromptPart)
    ]
    with urlopen(f"{sys.argv[1]}/next-call", json.dumps({"outputs": outputs}).encode()) as response:
        call = json.load(response)["call"]
    return ModelResponse(
        [ToolCallPart(f"restante_{call[0]}", call[1]) if call else TextPart("Done.")]
    )


server = StdioTransport(**json.loads(Path(sys.argv[2]).read_text())["mcpServers"]["restante"])
# The default of 5 seconds covers the start of Python, which a busy test machine can exceed.
toolset = MCPToolset(server, init_timeout=60).prefixed("restante")
Agent(FunctionModel(respond), toolsets=[toolset]).run_sync("Check your inbox.")
