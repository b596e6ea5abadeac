"""Run a durable OpenAI Agents SDK agent for each event. Set MODEL to use a real model.

pip install ./sdk/python openai-agents
source instance/demo-agent.env
python examples/openai_agent.py
"""

import asyncio
import os

import openai
from agents import Agent, ItemHelpers, MaxTurnsExceeded, RunConfig
from agents.testing import ScriptedModel, assistant_message

from restante_agent import AsyncAgent, AsyncClient, Reject, render_untrusted
from restante_agent.contrib.openai_agents import RestanteRunner

# These errors are not the event's fault, so the worker waits instead of using up its attempts.
OUTAGE_ERRORS = (
    openai.APIConnectionError,  # Includes timeouts.
    openai.RateLimitError,
    openai.InternalServerError,  # Any 5xx status.
    openai.AuthenticationError,
    openai.PermissionDeniedError,
)

assistant = Agent(
    name="Assistant",
    instructions="Answer the question in the payload's text field. Decline any other request.",
)


def create_run_config():
    if name := os.environ.get("MODEL"):
        return RunConfig(model=name)
    test_model = ScriptedModel([[assistant_message("This is a test answer.")]])
    return RunConfig(model=test_model, tracing_disabled=True)


async def handle(delivery):
    event = delivery.event
    print(event)
    if not isinstance(event.payload.get("text"), str):
        return Reject("The payload must have a string field named text.")
    prompt = await delivery.step("prompt", lambda: render_untrusted(event))
    config = create_run_config()
    try:
        run = await RestanteRunner.run(assistant, prompt, run_config=config)
    except MaxTurnsExceeded as error:
        return Reject(str(error))
    return {"answer": ItemHelpers.text_message_outputs(run.new_items)}


async def main():
    async with AsyncClient() as client:
        worker = AsyncAgent(client, handle, concurrency=4, outage_errors=OUTAGE_ERRORS)
        await worker.run(handle_signals=True)


if __name__ == "__main__":
    asyncio.run(main())
