"""`delivery.ask`, `reference` and `ordering_gap` in the workers of both SDKs, with a real server."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Iterator
from pathlib import Path
from uuid import uuid4

import pytest

from restante_agent import Agent, AsyncAgent, AttemptFailed, Client, Delivery
from restante_agent.types import Publication, Settlement, Waiting
from tests.sdk.js.node_tests import run_program, with_package
from tests.sdk.python.real_server import Account, SdkServer

pytestmark = pytest.mark.slow

RunWorker = Callable[[Account], None]
JAVASCRIPT = """
import { Agent, AttemptFailed, Client } from "restante-agent";

await new Agent(new Client(), async (delivery) => {
  const { payload, orderingGap } = delivery;
  if (payload.fail) throw new AttemptFailed("timeout", "", { reference: payload.fail });
  if (!payload.to) return orderingGap;
  const question = { text: "?".repeat(payload.size ?? 1) };
  const answer = await delivery.ask("go", payload.to, question, { title: "Go" });
  return [answer.decision, answer.value, answer.answeredBy];
}).run({ untilEmpty: true });
"""


def handle(delivery: Delivery) -> object:
    payload = delivery.event.payload
    if "fail" in payload:
        raise AttemptFailed("timeout", reference=payload["fail"])
    if "to" not in payload:
        return delivery.ordering_gap
    answer = delivery.ask("go", payload["to"], {"text": "?" * payload.get("size", 1)}, title="Go")
    return [answer.decision, answer.value, answer.answered_by]


@pytest.fixture(params=["sync", "async", "javascript"])
def run_worker(request: pytest.FixtureRequest, tmp_path: Path) -> RunWorker:
    async def handle_async(delivery: Delivery) -> object:
        return await asyncio.to_thread(handle, delivery)

    async def run_async(account: Account, state: Path) -> None:
        async with account.async_client() as client:
            await AsyncAgent(client, handle_async, state_dir=state).run(until_empty=True)

    def run(account: Account) -> None:
        state = tmp_path / uuid4().hex  # Each run is another machine.
        if request.param == "javascript":
            done = run_program(with_package(state), JAVASCRIPT, account.environment(state))
            assert done.returncode == 0, done.stderr
        elif request.param == "async":
            asyncio.run(run_async(account, state))
        else:
            with account.client() as client:
                Agent(client, handle, state_dir=state).run(until_empty=True)

    return run


@pytest.fixture
def peer(real_server: SdkServer) -> Iterator[Client]:
    with real_server.agent().client() as client:
        yield client


def test_next_worker_gets_the_answer(
    real_server: SdkServer, peer: Client, run_worker: RunWorker
) -> None:
    asker = real_server.agent()
    event_id = peer.publish(asker.client_id, {"to": peer.agent_id}).event_id
    run_worker(asker)
    receipt, (question,) = peer.receipts.get(event_id), peer.claim().events
    assert (receipt.status, receipt.attempts) == ("pending", 0)
    assert (question.type, question.title, question.causation_id) == ("request", "Go", event_id)
    peer.ack(question.event_id, question.claim_generation, result=42)
    run_worker(asker)
    assert peer.receipts.get(event_id).result == [None, 42, None]


@pytest.mark.parametrize("problem", ["recipient", "too-large", "scope", "full"])
def test_refused_question_fails_the_attempt_unless_the_inbox_is_full(
    real_server: SdkServer, peer: Client, run_worker: RunWorker, problem: str
) -> None:
    asker = real_server.agent("read", "claim") if problem == "scope" else real_server.agent()
    if problem == "full":
        real_server.administer("PATCH", f"agents/{peer.agent_id}", max_pending=1)
        peer.publish(peer.agent_id, {})
    to = "nobody" if problem == "recipient" else peer.agent_id
    payload = {"to": to, "size": 270_000 if problem == "too-large" else 1}
    event_id = peer.publish(asker.client_id, payload, max_attempts=1).event_id
    run_worker(asker)
    receipt = peer.receipts.get(event_id)
    if problem == "full":
        assert (receipt.status, receipt.attempts, receipt.last_error) == ("pending", 0, None)
    else:
        assert problem in str(receipt.last_error)


def test_failure_has_its_reference_and_leaves_a_gap(
    real_server: SdkServer, peer: Client, run_worker: RunWorker
) -> None:
    account = real_server.agent()
    failed, *later = (
        peer.publish(account.client_id, payload, ordering_key="k", max_attempts=1).event_id
        for payload in ({"fail": "ch_1"}, {}, {})
    )
    run_worker(account)
    with account.client() as client:
        assert client.events.get(failed).raw["timeline"][0]["reference"] == "ch_1"
    assert [peer.receipts.get(event_id).result for event_id in later] == [1, 0]


def test_repeated_release_returns_the_same_question(real_server: SdkServer, peer: Client) -> None:
    with real_server.agent().client() as client:
        event_id = peer.publish(client.agent_id, {}).event_id
        client.claim()
        settlements = [
            Settlement(event_id, 1, Waiting(Publication(recipients=[peer.agent_id], payload={})))
        ]
        found = {
            client.leases.settle(settlements)[0].question_id,
            client.claim(settlements=settlements).results[0].question_id,
            client.release(event_id, 1, ask={"to": peer.agent_id, "payload": {}}).question_id,
        }
    assert found == {question.event_id for question in peer.claim().events}
    assert peer.receipts.get(event_id).waiting_for == "answer"
