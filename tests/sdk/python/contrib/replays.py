"""Run a handler several times for one event, without a server."""

from __future__ import annotations

from restante_agent.testing import get_saved_steps, make_delivery, run_handler


class Job:
    """Gives each run of an async handler the steps of the earlier ones."""

    def __init__(self, handler):
        self.handler, self.steps, self.answers = handler, {}, {}

    async def run(self):
        async def handle(delivery):
            return await self.handler(delivery)

        self.delivery = make_delivery(steps=self.steps, answers=self.answers)
        try:
            return await run_handler(handle, self.delivery)
        finally:
            self.steps = get_saved_steps(self.delivery)
