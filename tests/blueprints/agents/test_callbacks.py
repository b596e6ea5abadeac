"""Tests for registering, challenging and listing callbacks."""

from __future__ import annotations

import json
from base64 import b64encode
from functools import partial
from typing import Any

import pytest

from restante.callbacks.secrets import compute_challenge_response
from restante.egress.errors import FailureCause
from tests.blueprints.support.administration import audited
from tests.blueprints.support.callbacks import (
    SECRET,
    URL,
    FakeReceiver,
    WebhookReceiver,
    call_out_to,
    http,
    register,
    registered,
    right,
)
from tests.blueprints.support.problems import pointers, problem
from tests.support.world import Caller, World, verbs


def test_registration_succeeds_when_receiver_knows_the_secret(
    fake_receiver: FakeReceiver, callback_agent: Caller
) -> None:
    response = register(callback_agent, projects=["main"], max_in_flight=3)
    assert response.status_code == 201
    data = response.json
    (posted,) = fake_receiver.receiver.bodies
    assert posted.pop("challenge")
    assert posted.pop("expires_at")
    assert posted == {"type": "callback_challenge", "callback_id": data["callback_id"]}
    head = fake_receiver.receiver.requests[0].partition(b"\r\n\r\n")[0]
    assert head.startswith(b"POST /restante HTTP/1.1\r\nHost: hooks.example.com\r\n")
    assert b"Content-Type: application/json" in head
    expected = {"url": URL, "mode": "deliver", "projects": ["main"], "max_in_flight": 3}
    assert expected.items() <= data.items()
    assert data["status"] == "pending_approval"
    assert callback_agent.get("A/callbacks").json["callbacks"] == [data]
    assert callback_agent.get(f"A/callbacks/{data['callback_id']}").json == data
    assert SECRET not in response.text
    assert fake_receiver.waited == []


@pytest.mark.parametrize(
    ("answering", "reason"),
    [
        (lambda _: http(json.dumps({"challenge_response": "00"}).encode()), "signature"),
        (lambda _: http(b"ok"), "body"),
        (lambda _: http(b"{}", status=500), "status"),
        (lambda _: b"SSH-2.0-OpenSSH_9.6\r\n", "unreachable"),
    ],
    ids=["signature", "body", "status", "unreachable"],
)
def test_failed_challenge_returns_422_and_keeps_the_callback(
    fake_receiver: FakeReceiver, callback_agent: Caller, answering: Any, reason: str
) -> None:
    fake_receiver.receiver.answering = answering
    response = register(callback_agent)
    assert problem(response) == (422, "challenge-failed")
    assert response.json["reason"] == reason
    path = f"A/callbacks/{response.json['callback_id']}"
    current = callback_agent.get(path).json
    assert (current["status"], current["challenge_reason"]) == ("challenge_failed", reason)
    fake_receiver.receiver.answering = right()
    again = callback_agent.post(f"{path}/challenge")
    assert (again.status_code, again.json["status"]) == (200, "pending_approval")
    assert again.json["challenge_reason"] is None


@pytest.mark.slow
@pytest.mark.parametrize(
    "outside",
    [
        *({"receiver": WebhookReceiver(failing=cause)} for cause in FailureCause),
        {"answers": [["10.0.0.1"]]},
        {"answers": [["169.254.169.254"]]},
        {"answers": [["93.184.215.14", "127.0.0.1"]]},
        {"answers": [[]]},
        {"error": "no such name"},
        {"receiver": WebhookReceiver(dialled=partial(int, "nobody foresaw this"))},
    ],
    ids=lambda given: str(next(iter(given.values())))[-40:],
)
def test_network_failures_have_identical_response_and_timing(
    world: World, callback_agent: Caller, outside: dict[str, Any]
) -> None:
    current = call_out_to(world, **outside)
    response = register(callback_agent)
    data = dict(response.json)
    assert data.pop("callback_id")
    assert data.pop("request_id")
    assert data.pop("instance") == callback_agent.address("A/callbacks")
    assert data == {
        "type": "/problems/challenge-failed",
        "title": "Callback challenge failed",
        "status": 422,
        "detail": "The server could not reach the callback endpoint. Check its DNS records, TLS "
        "certificate and firewall. Then register the callback again.",
        "reason": "unreachable",
    }
    assert current.waited == [5.5]
    if "receiver" not in outside:
        assert current.receiver.addresses == []


def test_forbidden_url_is_rejected_without_a_request(
    world: World, fake_receiver: FakeReceiver, callback_agent: Caller
) -> None:
    for path, body in (
        ("A/callbacks/check", {"url": "https://127.0.0.1/"}),
        ("A/callbacks", {"url": "http://hooks.example.com/", "secret": SECRET, "mode": "notify"}),
    ):
        assert problem(callback_agent.post(path, body)) == (422, "callback-refused")
    callback_id = registered(callback_agent)
    changed = callback_agent.call("PATCH", f"A/callbacks/{callback_id}", json={"url": "https://x/"})
    assert problem(changed) == (422, "callback-refused")
    assert callback_agent.get(f"A/callbacks/{callback_id}").json["status"] == "pending_approval"
    assert callback_agent.post("A/callbacks/check", {"url": URL}).json == {"allowed": True}
    assert len(fake_receiver.names.asked) == len(fake_receiver.receiver.requests) == 1
    refused = [
        reason
        for action, _, reason in audited(world, by=callback_agent)
        if reason.startswith("the URL ")
    ]
    assert refused == ["the URL is not allowed (scheme)", "the URL is not allowed (single_label)"]
    for _ in range(3):
        assert (
            problem(register(callback_agent, url="http://hooks.example.com/"))[1]
            == "callback-refused"
        )
    assert (
        len(audited(world, by=callback_agent)) == len(refused) + 2
    )  # its registration and challenge


def test_invalid_callback_fields_are_reported(
    fake_receiver: FakeReceiver, callback_agent: Caller
) -> None:
    assert pointers(register(callback_agent, secret="short")) == ["/secret"]
    assert pointers(register(callback_agent, secret="whsec_" + "!" * 40)) == ["/secret"]
    assert pointers(register(callback_agent, secret="whsec_" + b64encode(bytes(23)).decode())) == [
        "/secret"
    ]
    assert pointers(register(callback_agent, mode="push")) == ["/mode"]
    assert pointers(register(callback_agent, max_in_flight=0)) == ["/max_in_flight"]
    assert pointers(register(callback_agent, projects=[])) == ["/projects"]
    assert pointers(register(callback_agent, colour="red")) == ["/colour"]
    assert problem(register(callback_agent, projects=["other"])) == (403, "insufficient-scope")
    callback_id = registered(callback_agent)
    assert pointers(callback_agent.call("PATCH", f"A/callbacks/{callback_id}", json={})) == [""]
    for name in ("url", "mode", "max_in_flight"):
        nothing = callback_agent.call("PATCH", f"A/callbacks/{callback_id}", json={name: None})
        assert pointers(nothing) == [f"/{name}"]
    (current,) = callback_agent.get("A/callbacks").json["callbacks"]
    assert (current["callback_id"], current["status"]) == (callback_id, "pending_approval")
    assert len(fake_receiver.receiver.requests) == 1


def test_host_gets_ten_challenges_per_hour_across_tenants(
    world: World, fake_receiver: FakeReceiver, callback_agent: Caller
) -> None:
    world.tenant("rival", "main")
    rival = world.agent("rival", "hooked", verbs("main", "callback"))
    fake_receiver.receiver.answering = lambda _: http(b"no")
    for number in range(10):
        who = rival if number % 2 else callback_agent
        assert problem(register(who))[1] == "challenge-failed"
    full = register(rival, url="https://HOOKS.example.com:8443/another")
    assert problem(full) == (429, "rate-limited")
    assert 3500 <= int(full.headers["Retry-After"]) <= 3602
    assert len(rival.get("A/callbacks").json["callbacks"]) == 1  # The refusal replaced nothing.
    callback_id = callback_agent.get("A/callbacks").json["callbacks"][0]["callback_id"]
    assert problem(callback_agent.post(f"A/callbacks/{callback_id}/challenge"))[0] == 429
    assert len(fake_receiver.receiver.requests) == 10
    assert problem(register(rival, url="https://elsewhere.example.com/"))[1] == "challenge-failed"
    world.pass_time(3601)
    callback_agent = world.narrowed(callback_agent, verbs("main", "callback"))
    assert (
        problem(callback_agent.post(f"A/callbacks/{callback_id}/challenge"))[1]
        == "challenge-failed"
    )


def test_idempotent_registration_sends_one_challenge(
    fake_receiver: FakeReceiver, callback_agent: Caller
) -> None:
    key = {"Idempotency-Key": "register-1"}
    first = register(callback_agent, headers=key)
    again = register(callback_agent, headers=key)
    assert (again.status_code, again.json) == (201, first.json)
    assert again.headers["Idempotency-Replayed"] == "true"
    assert (
        problem(register(callback_agent, headers=key, mode="notify"))[1] == "idempotency-key-reused"
    )
    assert len(fake_receiver.receiver.requests) == 1
    fake_receiver.receiver.answering = lambda _: http(b"no")
    key = {"Idempotency-Key": "register-2"}
    failed = [register(callback_agent, headers=key) for _ in range(2)]
    assert [problem(response)[1] for response in failed] == ["challenge-failed"] * 2
    assert failed[0].json["callback_id"] == failed[1].json["callback_id"]

    def meanwhile(data: dict[str, Any]) -> bytes:
        seen.append(problem(register(callback_agent, headers={"Idempotency-Key": "register-3"})))
        return right()(data)

    seen: list[tuple[int, str]] = []
    fake_receiver.receiver.answering = meanwhile
    assert register(callback_agent, headers={"Idempotency-Key": "register-3"}).status_code == 201
    assert seen == [(409, "idempotency-in-flight")]


def test_agent_is_limited_to_twenty_callbacks(
    fake_receiver: FakeReceiver, callback_agent: Caller
) -> None:
    for number in range(20):
        registered(callback_agent, url=f"https://h{number}.example.com/")
    refused = register(callback_agent, url="https://h20.example.com/")
    assert problem(refused) == (409, "callback-conflict")
    first = callback_agent.get("A/callbacks?limit=15").json
    rest = callback_agent.get(f"A/callbacks?limit=15&page_token={first['next_page_token']}").json
    assert (len(first["callbacks"]), len(rest["callbacks"])) == (15, 5)
    assert rest["next_page_token"] is None


def test_response_to_an_earlier_challenge_is_rejected(
    fake_receiver: FakeReceiver, callback_agent: Caller
) -> None:
    fake_receiver.receiver.answering = lambda _: http(b"no")
    callback_id = register(callback_agent).json["callback_id"]
    earlier = fake_receiver.receiver.bodies[0]["challenge"]
    fake_receiver.receiver.answering = lambda _: http(
        json.dumps({"challenge_response": compute_challenge_response(SECRET, earlier)}).encode()
    )
    assert callback_agent.post(f"A/callbacks/{callback_id}/challenge").json["reason"] == "signature"
