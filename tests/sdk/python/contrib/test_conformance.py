"""Pydantic AI's own conformance suite for durable execution engines."""

from __future__ import annotations

from itertools import islice

import pytest
from pydantic_ai.durable_exec.conformance import DurableEngineSuite, EngineRun

from restante_agent.contrib.pydantic_ai import RestanteDurability
from restante_agent.testing import get_saved_steps, make_delivery, run_handler


class Engine:
    name = "Restante"
    durability = RestanteDurability

    def __init__(self):
        self.runs = []

    async def run(self, agent, prompt, steps=None):
        delivery = make_delivery(steps=steps)
        try:
            output = (await run_handler(lambda _: agent.run(prompt), delivery)).output
        except Exception as error:  # noqa: BLE001 - the suite judges it
            output = error
        self.runs.append((agent, prompt, saved := get_saved_steps(delivery)))
        return EngineRun(str(len(self.runs) - 1), output, list(saved))

    async def recover(self, run, *, after=None):
        agent, prompt, saved = self.runs[int(run.id)]
        return await self.run(agent, prompt, dict(islice(saved.items(), after)))


class TestRestante(DurableEngineSuite):
    @pytest.fixture
    def engine(self, monkeypatch):
        monkeypatch.setenv("PYDANTIC_AI_REQUIRE_CONFORMANCE_EXTRAS", "1")
        return Engine()
