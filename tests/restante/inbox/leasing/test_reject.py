from __future__ import annotations

import pytest

from restante.errors import StaleClaim
from restante.lifecycle import State
from tests.restante.snapshot import only_changing, unchanged
from tests.support.factories import PAYLOAD, AgentInbox, pass_time

pytestmark = pytest.mark.quick


def test_reject_quarantines_immediately(
    inbox: AgentInbox, events_by_state: dict[str, bytes]
) -> None:
    inbox.publish(max_attempts=9)
    event = inbox.take_one("p", consumer="laptop")
    with only_changing(inbox.database, event.id):
        result = inbox.reject(event, "no such customer")
    assert (result["status"], result["not_before"]) == ("quarantined", None)
    read = inbox.read(event.id)
    assert (read["status"], read["payload"], read["attempts"]) == ("quarantined", None, 1)
    error = read["last_error"]
    assert (error["code"], error["message"], error["outcome"]) == (
        "rejected",
        "no such customer",
        "failed",
    )
    assert error["quarantine_reason"] == "rejected"
    first, second = read["timeline"]
    assert (first["kind"], first["reason"], first["consumer"]) == (
        "rejected",
        "no such customer",
        "laptop",
    )
    assert (second["kind"], second["reason"]) == ("quarantined", "rejected")
    inbox.redrive(event.id)
    assert inbox.take_one("p").json["payload"] == {"a": 1, "b": "é"}
    assert PAYLOAD


def test_reject_after_cancel_request_cancels(inbox: AgentInbox) -> None:
    inbox.publish()
    event = inbox.take_one()
    inbox.cancel(event.id)
    assert inbox.reject(event)["status"] == "cancelled"


def test_reject_after_lease_expiry_changes_nothing(inbox: AgentInbox) -> None:
    inbox.publish()
    late = inbox.take_one(lease_seconds=5)
    pass_time(inbox.database, 5)
    with unchanged(inbox.database), pytest.raises(StaleClaim):
        inbox.reject(late)
    assert inbox.state(late.id) is State.CLAIMED


def test_reject_quarantines_an_expired_event(inbox: AgentInbox) -> None:
    inbox.publish(expires_in_seconds=5)
    event = inbox.take_one()
    pass_time(inbox.database, 10)
    assert inbox.reject(event)["status"] == "quarantined"


def test_event_that_was_asked_to_stop_keeps_no_error(inbox: AgentInbox) -> None:
    inbox.publish()
    inbox.cancel((event := inbox.take_one()).id)
    inbox.reject(event)
    assert inbox.read(event.id)["last_error"] is None
