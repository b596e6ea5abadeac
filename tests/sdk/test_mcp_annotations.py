"""Tool annotations, on which MCP clients base their approval prompts."""

from __future__ import annotations

from pathlib import Path

import pytest

from tests.sdk.fake_answers import AGENT, SECRET
from tests.sdk.mcp_harness import harness
from tests.sdk.real_server import Account


@pytest.mark.anyio
async def test_every_tool_declares_its_effects(tmp_path: Path) -> None:
    async with harness(Account("http://127.0.0.1:1", AGENT, SECRET), tmp_path) as model:
        hints = {tool.name: tool.annotations for tool in (await model.client.list_tools()).tools}

    def tools_with(hint: str) -> set[str]:
        return {name for name, annotations in hints.items() if getattr(annotations, hint)}

    reading = {"wait", "held", "receipt", "memory_get", "memory_list", "read_more"}
    ending = {"ack", "release", "reject", "turn"}
    assert tools_with("read_only_hint") == reading
    assert tools_with("destructive_hint") == {*ending, "memory_put", "memory_delete"}
    assert tools_with("idempotent_hint") == {*reading, *ending, "memory_delete"}
    assert all(annotations.destructive_hint is not None for annotations in hints.values())
