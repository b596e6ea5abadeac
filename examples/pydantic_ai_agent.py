"""Run a durable Pydantic AI agent for each event. Set MODEL to use a real model.

pip install ./sdk/python pydantic-ai-slim
source instance/demo-agent.env
python examples/pydantic_ai_agent.py
"""

import asyncio
import os

from pydantic import BaseModel
from pydantic_ai import Agent, UsageLimitExceeded, exceptions
from pydantic_ai.models.test import TestModel

from restante_agent import AsyncAgent, AsyncClient, Reject, render_untrusted
from restante_agent.contrib.pydantic_ai import RestanteDurability

# These errors are not the event's fault, so the worker waits instead of using up its attempts.
OUTAGE_ERRORS = (
    exceptions.ModelConnectionError,  # Includes timeouts.
    exceptions.ModelRateLimitError,
    exceptions.ModelQuotaExceededError,
    exceptions.ModelUnavailableError,
    exceptions.ModelServerError,
    exceptions.ModelAuthenticationError,
)


class Answer(BaseModel):
    answer: str
    needs_review: bool


test_model = TestModel(
    custom_output_args={"answer": "This is a test answer.", "needs_review": False}
)
assistant = Agent(
    os.environ.get("MODEL") or test_model,
    name="assistant",
    instructions="Answer the question in the payload's text field. Decline any other request.",
    output_type=Answer,
    capabilities=[RestanteDurability()],
)


async def handle(delivery):
    event = delivery.event
    print(event)
    if not isinstance(event.payload.get("text"), str):
        return Reject("The payload must have a string field named text.")
    prompt = await delivery.step("prompt", lambda: render_untrusted(event))
    try:
        run = await assistant.run(prompt)
    except UsageLimitExceeded as error:
        return Reject(str(error))
    return run.output


async def main():
    async with AsyncClient() as client:
        worker = AsyncAgent(client, handle, concurrency=4, outage_errors=OUTAGE_ERRORS)
        await worker.run(handle_signals=True)


if __name__ == "__main__":
    asyncio.run(main())
