from __future__ import annotations

import pytest

from restante.errors import StaleClaim
from restante.lifecycle import State
from testkit.factories import PAYLOAD, Mailbox, pass_time
from tests.restante.snapshot import only_changing, unchanged


def test_reject_quarantines_immediately(mail: Mailbox, gallery: dict[str, bytes]) -> None:
    mail.publish(max_attempts=9)
    event = mail.take_one("p", consumer="laptop")
    with only_changing(mail.database, event.id):
        result = mail.reject(event, "no such customer")
    assert (result["status"], result["not_before"]) == ("quarantined", None)
    read = mail.read(event.id)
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
    mail.redrive(event.id)
    assert mail.take_one("p").told["payload"] == {"a": 1, "b": "é"}
    assert PAYLOAD


def test_reject_after_cancel_request_cancels(mail: Mailbox) -> None:
    mail.publish()
    event = mail.take_one()
    mail.cancel(event.id)
    assert mail.reject(event)["status"] == "cancelled"


def test_reject_after_lease_expiry_changes_nothing(mail: Mailbox) -> None:
    mail.publish()
    late = mail.take_one(lease_seconds=5)
    pass_time(mail.database, 5)
    with unchanged(mail.database), pytest.raises(StaleClaim):
        mail.reject(late)
    assert mail.state(late.id) is State.CLAIMED


def test_reject_quarantines_an_expired_event(mail: Mailbox) -> None:
    mail.publish(expires_in_seconds=5)
    event = mail.take_one()
    pass_time(mail.database, 10)
    assert mail.reject(event)["status"] == "quarantined"


def test_event_that_was_asked_to_stop_keeps_no_error(mail: Mailbox) -> None:
    mail.publish()
    mail.cancel((event := mail.take_one()).id)
    mail.reject(event)
    assert mail.read(event.id)["last_error"] is None
