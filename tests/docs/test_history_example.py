"""Run the framework guide's handler that keeps a customer's messages across tickets."""

from __future__ import annotations

import json
import re
from pathlib import Path
from typing import Any

import pydantic_ai
from pydantic_ai.messages import ModelMessage
from pydantic_ai.models.function import FunctionModel

from restante_agent import Agent, Turn, render_untrusted
from restante_agent.contrib.pydantic_ai import RestanteDurability
from tests.docs.pages import find_blocks
from tests.sdk.python.real_server import start_sdk_server

KEY = "history:C-17"


def list_tickets(messages: object) -> list[str]:
    return re.findall(r"ticket-\d", str(messages))


def test_each_ticket_is_added_once_even_if_the_history_changes_meanwhile(tmp_path: Path) -> None:
    seen: list[list[str]] = []

    def respond(messages: list[ModelMessage], _: object) -> pydantic_ai.ModelResponse:
        seen.append(list_tickets(messages))
        if len(seen) == 2:  # Another ticket finishes, so this one's turn conflicts and replays.
            other = json.dumps(client.memory.get(KEY).value).replace("ticket-1", "ticket-9")
            client.memory.put(KEY, client.memory.get(KEY).value + json.loads(other))
        return pydantic_ai.ModelResponse([pydantic_ai.TextPart("Done.")])

    assistant = pydantic_ai.Agent(
        FunctionModel(respond), name="support", capabilities=[RestanteDurability()]
    )
    server = start_sdk_server(tmp_path)
    try:
        with server.agent("read", "claim", "publish", "memory").client() as client:
            names: dict[str, Any] = {"client": client, "assistant": assistant, "json": json}
            names |= {"ModelMessage": ModelMessage, "Turn": Turn}
            names |= {"render_untrusted": render_untrusted}
            heading = "Keep message history across tickets"
            (code,) = find_blocks(heading, "python", page="use-an-agent-framework")
            exec(code, names)  # noqa: S102 - the guide's own code
            for text in ("ticket-1", "ticket-2", "ticket-3"):
                sent = client.publish(client.agent_id, {"customer": "C-17", "text": text})
                while client.receipts.get(sent.event_id).status != "completed":
                    Agent(client, names["handle"], state_dir=tmp_path).run(until_empty=True)
            stored = list_tickets(client.memory.get(KEY).value)
    finally:
        server.served.stop()
    assert stored == ["ticket-1", "ticket-9", "ticket-2", "ticket-3"]
    assert seen == [["ticket-1"], ["ticket-1", "ticket-2"], stored]
