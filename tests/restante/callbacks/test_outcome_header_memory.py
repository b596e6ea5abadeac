"""Test responses without `Restante-Outcome`, from an endpoint that has or has not sent it before."""

from __future__ import annotations

from dataclasses import replace
from typing import Any

import pytest

from restante.audit.entries import IN_PROCESS
from restante.callbacks.callbacks import CallbackTransition
from restante.callbacks.registration.manage import CallbackConfig, check_callback_url
from restante.models.callbacks import Callback, CallbackMode
from tests.blueprints.support.callbacks import URL, deliveries_get, http, right
from tests.restante.callbacks.fakes import Hooks
from tests.support.factories import AgentInbox, pass_time

pytestmark = pytest.mark.usefixtures("stopped_clock")

ACK = http(b"{}", fields="Restante-Outcome: ack\r\n")
MAINTENANCE = http(b'{"status": "maintenance"}')


def deliver(hooks: Hooks, inbox: AgentInbox, response: bytes) -> tuple[str, int]:
    """Deliver an event to an endpoint that is up. Return its status and the number of requests."""
    hooks.receiver.answering = deliveries_get(response)
    hooks.receiver.requests.clear()
    event_id = inbox.publish().event_id
    hooks.pass_once()
    return inbox.read(event_id)["status"], len(hooks.receiver.requests)


def change(hooks: Hooks, inbox: AgentInbox, callback: Callback, url: str, **fields: Any) -> None:
    """Change a callback, and approve it again."""
    config = CallbackConfig(check_callback_url(url, hooks.policy), callback.mode, None, None)
    hooks.receiver.answering = right()
    changed = hooks.challenger.change(
        inbox.agent, callback.public_id, lambda _: replace(config, **fields), audit=IN_PROCESS
    )
    hooks.decide(changed, CallbackTransition.APPROVE)


@pytest.mark.parametrize(
    "notice", [MAINTENANCE, http(b"Back soon"), http(b""), http(b"<p>Later", status=203)]
)
def test_events_wait_while_a_proxy_answers_for_the_handler(
    hooks: Hooks, inbox: AgentInbox, notice: bytes
) -> None:
    callback = hooks.active(inbox)
    assert deliver(hooks, inbox, ACK) == ("completed", 1)
    hooks.receiver.answering = lambda _: notice
    event_id = inbox.publish().event_id
    hooks.pass_once()
    event = inbox.read(event_id)
    assert (event["status"], event["attempts"]) == ("pending", 0)
    assert hooks.now(callback).is_paused

    hooks.receiver.answering = deliveries_get(ACK)
    pass_time(hooks.database, 5)
    hooks.pass_once()
    assert inbox.read(event_id)["status"] == "completed"


def test_header_counts_for_requests_that_were_already_claimed(
    hooks: Hooks, inbox: AgentInbox
) -> None:
    hooks.active(inbox)
    event_ids, responses = [inbox.publish().event_id for _ in range(3)], iter([ACK])
    hooks.receiver.answering = lambda _: next(responses, MAINTENANCE)
    hooks.pass_once()
    assert [inbox.read(each)["status"] for each in event_ids] == ["completed", "pending", "pending"]


@pytest.mark.parametrize(("status", "outcome"), [(422, "reject"), (500, "ack"), (503, "outage")])
def test_header_of_a_failure_counts_too(
    hooks: Hooks, inbox: AgentInbox, status: int, outcome: str
) -> None:
    hooks.active(inbox)
    deliver(hooks, inbox, http(b"{}", status=status, fields=f"Restante-Outcome: {outcome}\r\n"))
    pass_time(hooks.database, 60)
    hooks.receiver.answering = lambda _: MAINTENANCE
    event_id = inbox.publish().event_id
    hooks.pass_once()
    assert inbox.read(event_id)["status"] == "pending"


def test_endpoint_that_never_sends_the_header_gets_one_request_per_event(
    hooks: Hooks, inbox: AgentInbox
) -> None:
    hooks.active(inbox)
    for body in (b"", b"OK", b'{"status": "ok"}'):
        assert deliver(hooks, inbox, http(body)) == ("completed", 1)


@pytest.mark.parametrize(
    ("response", "expected"),
    [
        (ACK, ("completed", 1)),
        (http(b"", status=204), ("completed", 1)),
        (http(b"", status=202), ("claimed", 1)),
        (http(b"OK"), ("completed", 2)),
    ],
    ids=["header", "204", "202", "200"],
)
def test_only_a_doubtful_response_causes_a_challenge(
    hooks: Hooks, inbox: AgentInbox, response: bytes, expected: tuple[str, int]
) -> None:
    hooks.active(inbox)
    deliver(hooks, inbox, ACK)
    assert deliver(hooks, inbox, response) == expected


def test_notification_needs_no_header(hooks: Hooks, inbox: AgentInbox) -> None:
    callback = hooks.active(inbox)
    deliver(hooks, inbox, ACK)
    change(hooks, inbox, callback, URL, mode=CallbackMode.NOTIFY)
    assert deliver(hooks, inbox, http(b"OK")) == ("pending", 1)
    assert hooks.attempts(callback)[-1] == ("delivered", 200)


@pytest.mark.all_databases
@pytest.mark.parametrize("is_request_open", [False, True])
@pytest.mark.parametrize(("url", "requests"), [(URL, 2), (f"{URL}/v2", 1)], ids=["same", "new"])
def test_only_a_new_url_starts_afresh(
    hooks: Hooks, inbox: AgentInbox, url: str, requests: int, *, is_request_open: bool
) -> None:
    callback = hooks.active(inbox)

    def change_and_ack(_: object = None) -> bytes:
        change(hooks, inbox, callback, url, projects=("p",))
        return ACK

    inbox.publish()
    hooks.receiver.answering = change_and_ack if is_request_open else deliveries_get(ACK)
    hooks.pass_once()
    if not is_request_open:
        change_and_ack()
    assert deliver(hooks, inbox, http(b"OK")) == ("completed", requests)
