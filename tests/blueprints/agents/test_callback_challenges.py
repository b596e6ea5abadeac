"""Tests for the callback challenge, through the API."""

from __future__ import annotations

import gzip
import json
from typing import Any

import pytest

from restante.callbacks.secrets import compute_challenge_response
from restante.egress.errors import FailureCause
from tests.blueprints.support.callbacks import (
    SECRET,
    FakeReceiver,
    WebhookReceiver,
    call_out_to,
    http,
    register,
    registered,
    right,
)
from tests.support.world import Caller, World, verbs

pytestmark = pytest.mark.quick

OTHER_TENANT_SECRET = "the secret of another tenant, thirty-two bytes"


def challenge_response_body(sent: dict[str, Any], secret: str = SECRET) -> bytes:
    return json.dumps(
        {"challenge_response": compute_challenge_response(secret, sent["challenge"])}
    ).encode()


@pytest.mark.parametrize(
    ("answering", "reason"),
    [
        pytest.param(
            lambda sent: http(json.dumps({"challenge_response": sent["challenge"]}).encode()),
            "signature",
            id="echoed challenge",
        ),
        pytest.param(right(), None, id="correct"),
        pytest.param(
            lambda sent: http(
                json.dumps(
                    {
                        "challenge_response": compute_challenge_response(SECRET, sent["challenge"])[
                            :32
                        ]
                    }
                ).encode()
            ),
            "signature",
            id="truncated",
        ),
        *(
            pytest.param(
                lambda sent, status=status: http(challenge_response_body(sent), status=status),
                "status",
                id=f"status {status}",
            )
            for status in (201, 202, 500)
        ),
        pytest.param(
            lambda sent: http(challenge_response_body(sent) + b" " * 10_000_000),
            "body",
            id="oversized body",
        ),
        pytest.param(
            lambda sent: http(
                gzip.compress(challenge_response_body(sent)), fields="Content-Encoding: gzip\r\n"
            ),
            "body",
            id="compressed body",
        ),
        pytest.param(
            lambda sent: http(challenge_response_body(sent, OTHER_TENANT_SECRET)),
            "signature",
            id="secret of another tenant",
        ),
    ],
)
def test_only_a_correct_challenge_response_is_accepted(
    fake_receiver: FakeReceiver, callback_agent: Caller, answering: Any, reason: str | None
) -> None:
    fake_receiver.receiver.answering = answering
    resp = register(callback_agent)
    assert resp.status_code == (201 if reason is None else 422)
    assert resp.json.get("reason") == reason


def test_response_to_an_earlier_challenge_fails(
    fake_receiver: FakeReceiver, callback_agent: Caller
) -> None:
    fake_receiver.receiver.answering = lambda _: http(b"no")
    callback_id = register(callback_agent).json["callback_id"]
    earlier = fake_receiver.receiver.bodies[0]
    fake_receiver.receiver.answering = lambda _: http(challenge_response_body(earlier))
    assert callback_agent.post(f"A/callbacks/{callback_id}/challenge").json["reason"] == "signature"


def test_slow_response_is_unreachable(fake_receiver: FakeReceiver, callback_agent: Caller) -> None:
    """The timeout covers the whole call. The egress tests check it with a real socket."""
    fake_receiver.receiver.failing = FailureCause.TIMEOUT
    resp = register(callback_agent)
    assert (resp.status_code, resp.json["reason"]) == (422, "unreachable")


def test_other_tenants_secret_on_the_same_url_fails(
    world: World, fake_receiver: FakeReceiver, callback_agent: Caller
) -> None:
    world.tenant("rival", "main")
    rival = world.agent("rival", "hooked", verbs("main", "callback"))
    fake_receiver.receiver.answering = right(OTHER_TENANT_SECRET)
    assert register(rival, secret=OTHER_TENANT_SECRET).status_code == 201
    assert register(callback_agent).json["reason"] == "signature"


def test_only_the_challenge_is_sent_before_approval(
    fake_receiver: FakeReceiver, callback_agent: Caller, ci: Caller
) -> None:
    ci.publish(callback_agent)
    registered(callback_agent)
    ci.publish(callback_agent)
    assert [body["type"] for body in fake_receiver.receiver.bodies] == ["callback_challenge"]


def test_changed_url_is_unverified(fake_receiver: FakeReceiver, callback_agent: Caller) -> None:
    callback_id = registered(callback_agent)
    fake_receiver.receiver.failing = FailureCause.CONNECT
    path = f"A/callbacks/{callback_id}"
    assert (
        callback_agent.call("PATCH", path, json={"url": "https://new.example.com/"}).status_code
        == 422
    )
    current = callback_agent.get(path).json
    assert (current["status"], current["challenged_at"]) == ("challenge_failed", None)


def test_invalid_certificate_is_unreachable(world: World, callback_agent: Caller) -> None:
    """The egress tests check which certificates are invalid."""
    call_out_to(world, WebhookReceiver(failing=FailureCause.TLS))
    assert register(callback_agent).json["reason"] == "unreachable"
