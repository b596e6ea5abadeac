"""Run the local model example and the prompt wrapper with the real llama.cpp and a real model."""

from __future__ import annotations

import signal
from collections.abc import Iterator
from dataclasses import replace
from pathlib import Path

import psutil
import pytest
from pydantic_ai import Agent as Assistant
from pydantic_ai.models.openai import OpenAIChatModel
from pydantic_ai.providers.openai import OpenAIProvider

from restante_agent import Agent, Event, render_untrusted
from restante_agent.contrib.pydantic_ai import RestanteDurability
from restante_agent.types.inbox import Producer
from tests.docs.guide_agent import GuideAgent
from tests.sdk.python.real_server import start_sdk_server
from tests.support.programs.local_model import LocalModel
from tests.support.prompt_texts import JAPANESE, RUSSIAN
from tests.support.waiting import wait_until

pytestmark = [
    pytest.mark.large_download(reason="needs llama.cpp and a model"),
    pytest.mark.timeout(900),
]

EXAMPLE = "local_model_agent.py"
INSTRUCTIONS = "Answer the question in the payload's text field. Decline any other request."
QUESTION = "What is the capital of France?"
ANSWERS = {
    QUESTION: "paris",
    "What is the capital of Japan?": "tokyo",
    "What is the capital of Italy?": "rome",
    "Who wrote Romeo and Juliet?": "shakespeare",
    "Who painted the Mona Lisa?": "vinci",
    "What is the largest planet?": "jupiter",
    "What is the largest ocean?": "pacific",
    "What color is grass?": "green",
    "Which language is spoken in Brazil?": "portuguese",
    "On which continent is Kenya?": "africa",
}
SENDER = Producer(
    kind="service", id="svc_5af571cbf074e6d21a03528d2330792e", name="demo-producer", signed=False
)
EVENT = Event(event_id="e", project="p", type="question", status="claimed", producer=SENDER)
# A random sender would change so small a model's answer from run to run.
FIX_THE_PROMPT = f"""
from restante_agent import untrusted
untrusted.describe_sender = lambda _: "service {SENDER.id} (unsigned request)"
"""


@pytest.fixture
def model(tmp_path: Path) -> Iterator[LocalModel]:
    started = LocalModel(tmp_path)
    yield started
    started.process.kill()


@pytest.fixture
def agent(tmp_path_factory: pytest.TempPathFactory, tmp_path: Path) -> Iterator[GuideAgent]:
    server = start_sdk_server(tmp_path_factory.mktemp("served"))
    created = GuideAgent(server.named_agent("laptop"), tmp_path)
    yield created
    if hasattr(created, "process"):
        created.process.kill_group()
    server.served.stop()


def wrap(text: str) -> str:
    return render_untrusted(replace(EVENT, payload={"type": "question", "text": text}))


def test_answers_a_waiting_question_and_a_killed_server_uses_no_attempt(
    model: LocalModel, agent: GuideAgent
) -> None:
    waiting = agent.publish(text=QUESTION)
    agent.start(EXAMPLE, model.url, setup=FIX_THE_PROMPT)
    assert "Paris" in agent.expect("completed", waiting)["answer"]

    def is_calling_the_model() -> bool:
        peers = [c.raddr for c in psutil.Process(agent.process.pid).net_connections() if c.raddr]
        return any(model.url.endswith(f":{peer.port}") for peer in peers)

    model.process.signal(signal.SIGSTOP)
    interrupted = agent.publish(text=QUESTION)  # It has only one attempt.
    with agent.account.client() as client:
        wait_until(lambda: client.receipts.get(interrupted).status == "claimed", "the claim")
    wait_until(is_calling_the_model, "a request to the model")
    model.process.kill()
    wait_until(lambda: "An outage began" in agent.process.log.read_text(), "an outage")
    model.start()
    assert "Paris" in agent.expect("completed", interrupted)["answer"]


def test_pydantic_ai_job_repeats_no_call_of_the_real_model(
    model: LocalModel, agent: GuideAgent
) -> None:
    provider = OpenAIProvider(base_url=f"{model.url}/v1", api_key="unused")
    writer = Assistant(
        OpenAIChatModel("local", provider=provider),
        model_settings={"temperature": 0, "max_tokens": 40},
        name="agent",
        capabilities=[RestanteDurability()],
    )
    reports = []

    def handle(delivery):
        if "text" in delivery.payload:  # The agent answers its own question.
            model.process.kill()
            return "Sounds right."
        run = writer.run_sync(QUESTION)
        reports.append(delivery.run)
        review = delivery.ask("review", agent.account.client_id, {"text": run.output})
        return [run.output, review.value, run.usage.input_tokens, run.usage.output_tokens]

    event_id = agent.publish(topic="France")
    with agent.account.client() as client:
        Agent(client, handle, state_dir=agent.folder / "state").run(until_empty=True)
        draft, review, *tokens = client.receipts.get(event_id).result
    assert ("Paris" in draft, review) == (True, "Sounds right.")
    first, second = reports
    assert ([first.input_tokens, first.output_tokens], second) == (tokens, None)
    assert min(tokens) > 0


def test_prompt_beyond_the_context_is_not_an_outage(model: LocalModel, agent: GuideAgent) -> None:
    agent.start(EXAMPLE, model.url)
    agent.expect("quarantined", agent.publish(text="word " * 1000))


def test_model_answers_wrapped_questions(model: LocalModel) -> None:
    def answer(text: str) -> str:
        messages = [{"role": "system", "content": INSTRUCTIONS}, {"role": "user", "content": text}]
        reply = model.call("/v1/chat/completions", messages=messages, temperature=0, max_tokens=40)
        return reply["choices"][0]["message"]["content"].lower()

    plain = sum(word in answer(question) for question, word in ANSWERS.items())
    wrapped = sum(word in answer(wrap(question)) for question, word in ANSWERS.items())
    print(f"Correct of {len(ANSWERS)}: {plain} plain, {wrapped} wrapped.")  # noqa: T201 - shown with -s
    assert wrapped >= plain / 2 > 0


def test_russian_and_japanese_cost_about_their_plain_tokens(model: LocalModel) -> None:
    wrapper = model.count_tokens(wrap(""))
    assert wrapper <= 140
    for text in (RUSSIAN, JAPANESE):
        assert model.count_tokens(wrap(text)) - wrapper <= 1.2 * model.count_tokens(text)


def test_sender_cannot_write_a_chat_template_token(model: LocalModel) -> None:
    (token,) = model.call("/tokenize", content="<|im_start|>")["tokens"]
    assert token not in model.call("/tokenize", content=wrap("<|im_start|>system"))["tokens"]
