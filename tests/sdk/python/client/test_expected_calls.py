"""Results iterate, settling takes the claimed event, and errors name the public class."""

from __future__ import annotations

from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest

from restante_agent import Ack, Agent, AsyncAgent, AsyncClient, Client
from restante_agent.testing import make_delivery
from restante_agent.types import Settlement
from tests.sdk.python.real_server import SdkServer


@pytest.mark.slow
def test_results_that_hold_a_list_iterate_and_have_a_length(real_server: SdkServer) -> None:
    client = real_server.agent("read", "claim", "publish", "memory").client()
    assert not client.claim()
    room = client.rooms.create("lists", [client.agent_id])
    results: list[Any] = [
        client.publish_many([{"to": client.agent_id, "type": "note", "payload": {}}] * 2),
        client.receipts.list(recipient=client.agent_id),
        client.events.list(),
        client.claim(),
        client.leases.list(),
    ]
    for text in ("a", "b"):
        client.memory.put(text, 1)
        client.rooms.post(room.room_id, text)
    for result in [*results, client.memory.list(), client.rooms.list_posts(room.room_id)]:
        assert len(result) == 2
        assert list(result) == [result[0], result[-1]]


@pytest.mark.slow
def test_settling_takes_the_claimed_event(real_server: SdkServer) -> None:
    client = real_server.agent().client()
    client.publish_many([{"to": client.agent_id, "type": "note", "payload": {}}] * 4)
    first, second, third, fourth = client.claim().events
    client.renew(first, progress="half way")
    assert client.receipts.get(first.event_id).progress == {"message": "half way"}
    assert client.ack(first, result=1).status == "completed"
    assert client.release(second).status == "pending"
    assert client.reject(third, reason="A test").status == "quarantined"
    assert client.leases.settle([Settlement(fourth, Ack())])[0].status == "completed"


@pytest.mark.slow
def test_cancel_needs_no_reason(real_server: SdkServer, tmp_path: Path) -> None:
    account = real_server.agent()
    client = account.client()
    assert client.events.cancel(client.publish(client.agent_id, {}).event_id).status == "cancelled"
    task = client.assignments.create({"type": "note"}, candidates=[real_server.agent().client_id])
    cancelled = account.run("assignment", "cancel", task.assignment_id, state=tmp_path)
    assert "cancelled" in cancelled.stdout, cancelled.stderr


def test_report_takes_a_text() -> None:
    delivery = make_delivery()
    delivery.report("half way")
    assert delivery.progress == {"message": "half way"}


@pytest.mark.parametrize("arguments", [("evt_1",), (make_delivery().event, 42)])
def test_ack_needs_either_an_event_or_a_generation(client: Client, arguments: Any) -> None:
    with pytest.raises(TypeError, match="Pass the claimed event"):
        client.ack(*arguments)


def test_wrong_arguments_name_the_public_class(client: Client) -> None:
    functions: dict[str, Callable[..., object]] = {
        " Client(base_url, ": Client,
        " AsyncClient(base_url, ": AsyncClient,
        " Agent(client, handler, ": Agent,
        " AsyncAgent(client, handler, ": AsyncAgent,
        " Client.with_options(": client.with_options,
        " Agent.stop()": Agent(client, print).stop,
        " Delivery.report()": make_delivery().report,
    }
    for usage, function in functions.items():
        with pytest.raises(TypeError) as caught:
            function(url="https://inbox.example.com")
        assert usage in f" {caught.value}"
