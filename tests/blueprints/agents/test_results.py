"""A result is any JSON value up to the payload limit, and it comes back exactly as it was sent."""

from __future__ import annotations

from typing import Any

import pytest
from werkzeug.test import TestResponse

from restante.context import PAGE_BYTES
from tests.blueprints.support.assignments import assign
from tests.blueprints.support.events import post_text
from tests.support.jobs import make_job
from tests.support.world import Caller, World

pytestmark = [pytest.mark.quick, pytest.mark.usefixtures("database")]

LIMIT = 256 * 1024
LARGEST = '"' + "x" * (LIMIT - 2) + '"'
TOO_LARGE = '"' + "x" * (LIMIT - 1) + '"'
RESULTS = [
    "0",
    '""',
    "[]",
    "false",
    "{}",
    "1.50",
    '"a\\u0000]"',
    '[ 1, {"result": null} ]',
    LARGEST,
]


def named_ack(event_id: str, result: str) -> str:
    return f'{{"event_id":"{event_id}","claim_generation":1,"result":{result}}}'


def ack(agent: Caller, route: str, event_id: str, result: str) -> TestResponse:
    """Acknowledge an event with the JSON text `result` through `ack`, `settle` or `turn`."""
    if route == "ack":
        body = f'{{"claim_generation":1,"result":{result}}}'
        return post_text(agent, f"A/inbox/{event_id}/ack", body)
    return post_text(agent, f"A/inbox/{route}", f'{{"ack":[{named_ack(event_id, result)}]}}')


def claimed(producer: Caller, agent: Caller, **fields: Any) -> str:
    producer.publish(agent, **fields)
    (event,) = agent.claim()
    return str(event["event_id"])


@pytest.mark.slow
@pytest.mark.parametrize("route", ["ack", "settle", "turn"])
def test_any_json_value_is_returned_exactly_also_from_the_archive(
    world: World, alice: Caller, bob: Caller, route: str
) -> None:
    sent = {claimed(bob, alice): result for result in [*RESULTS, "null"]}
    for event_id, result in sent.items():
        assert ack(alice, route, event_id, result).status_code == 200

    def check() -> None:
        for event_id, result in sent.items():
            for response in (bob.get(f"events/{event_id}"), alice.get(f"A/inbox/{event_id}")):
                assert response.json["status"] == "completed"
                assert f'"result":{result},' in response.text

    check()
    world.pass_time(31 * 86_400)
    make_job("retention", world.state.database).run_once()
    assert alice.get("A/inbox").json["events"] == []
    check()


def test_assignment_returns_any_json_value(alice: Caller, bob: Caller) -> None:
    for result in RESULTS:
        created = assign(bob, alice)
        alice.claim()
        assert ack(alice, "ack", created["event_id"], result).status_code == 200
        assert f'"result":{result},' in bob.get(f"assignments/{created['assignment_id']}").text


@pytest.mark.parametrize(("route", "pointer"), [("ack", "/result"), ("turn", "/ack/0/result")])
def test_oversized_result_is_413_and_keeps_the_lease(
    alice: Caller, bob: Caller, route: str, pointer: str
) -> None:
    event_id = claimed(bob, alice)
    problem = ack(alice, route, event_id, TOO_LARGE).json
    assert (problem["status"], problem["type"]) == (413, "/problems/payload-too-large")
    assert (problem["pointer"], problem["limit_bytes"]) == (pointer, LIMIT)
    assert str(LIMIT + 1) in problem["detail"]
    (held,) = alice.get("A/inbox/claims").json["events"]
    assert (held["event_id"], held["payload"]) == (event_id, {"n": 1})
    assert ack(alice, route, event_id, "1").status_code == 200


def test_oversized_result_fails_only_its_own_item_of_a_batch(alice: Caller, bob: Caller) -> None:
    first, second = claimed(bob, alice), claimed(bob, alice)
    acks = [named_ack("evt_unknown", "1"), named_ack(first, TOO_LARGE), named_ack(second, "2")]
    response = post_text(alice, "A/inbox/settle", f'{{"ack":[{",".join(acks)}]}}')
    _, refused, done = response.json["results"]
    assert (refused["problem"]["status"], refused["problem"]["pointer"]) == (413, "/ack/1/result")
    assert done["status"] == "completed"
    assert bob.get(f"events/{first}").json["status"] == "claimed"


@pytest.mark.parametrize("settings", [{"payload_limit_bytes": 1024}])
def test_result_limit_follows_the_payload_limit_setting(alice: Caller, bob: Caller) -> None:
    event_id = claimed(bob, alice)
    assert ack(alice, "ack", event_id, '"' + "x" * 1023 + '"').json["limit_bytes"] == 1024
    assert ack(alice, "ack", event_id, '"' + "x" * 1022 + '"').status_code == 200


@pytest.mark.slow
def test_results_count_towards_the_size_of_a_receipts_page(alice: Caller, bob: Caller) -> None:
    ids = [claimed(bob, alice, correlation_id="c") for _ in range(18)]
    for event_id in ids:
        ack(alice, "ack", event_id, LARGEST)
    for query in ("correlation_id=c", f"recipient={alice.id}"):
        first = bob.get(f"events?{query}&limit=1000")
        assert PAGE_BYTES - 2 * LIMIT < len(first.data) <= PAGE_BYTES
        second = bob.get(f"events?{query}&limit=1000&page_token={first.json['next_page_token']}")
        assert [e["event_id"] for e in first.json["events"] + second.json["events"]] == ids
        assert second.json["next_page_token"] is None


def test_oversized_progress_error_gives_the_actual_size(alice: Caller, bob: Caller) -> None:
    body = '{"claim_generation": 1, "progress": {"x":"' + "y" * 4992 + '"}}'
    path = f"A/inbox/{claimed(bob, alice)}/renew"
    response = alice.call("POST", path, data=body, content_type="application/json")
    assert response.status_code == 422
    assert "at most 4096 bytes of JSON, but is 5000" in response.json["errors"][0]["detail"]
