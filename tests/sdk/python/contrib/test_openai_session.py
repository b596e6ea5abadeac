"""The guide's replacement for a session of the OpenAI Agents SDK."""

from __future__ import annotations

from contextlib import closing

import agents
import pytest

from restante_agent.contrib.openai_agents import RestanteRunner
from tests.docs.pages import blocks
from tests.sdk.python.contrib.frameworks import OpenAiModel, Script
from tests.sdk.python.contrib.replays import Job
from tests.support.paths import ROOT


@pytest.mark.anyio
async def test_replays_add_each_message_to_the_session_once():
    agents.set_tracing_disabled(True)
    page = blocks(ROOT / "docs/how-to/use-an-agent-framework.md")
    (block,) = (block for block in page if block.heading == "Replace a session")
    assistant = agents.Agent("bot", model=OpenAiModel(script := Script()))
    exec(block.text, program := {"RestanteRunner": RestanteRunner, "assistant": assistant})  # noqa: S102
    with closing(agents.SQLiteSession("ticket")) as session:
        for prompt in ("First", "Second"):
            job = Job(lambda delivery, prompt=prompt: program["reply"](delivery, session, prompt))
            assert await job.run() == await job.run()
        roles = [item["role"] for item in await session.get_items()]
    assert (roles, len(script.prompts)) == (["user", "assistant"] * 2, 2)
