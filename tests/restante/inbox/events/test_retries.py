"""Test the delays between attempts, and the defaults that a project gives its events."""

from __future__ import annotations

from datetime import datetime
from typing import Any

import pytest

from restante.accounts.projects import change_project, load_projects
from restante.errors import ValidationFailed
from restante.inbox.events import retries
from restante.inbox.events.failures import Failure
from tests.support.factories import AgentInbox, pass_time, set_rules

pytestmark = [pytest.mark.quick, pytest.mark.usefixtures("stopped_clock")]

BACKOFF = {"base_seconds": 2, "max_seconds": 3}


@pytest.fixture(autouse=True)
def longest_delays(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(retries.random, "random", lambda: 1.0)


def configure(inbox: AgentInbox, **changes: Any) -> None:
    tenant = inbox.tenant
    inbox.run(lambda session: change_project(session, tenant.admin, "p", changes))
    tenant.projects.update(inbox.run(lambda session: load_projects(session, tenant.id)))


def fail_until_quarantined(inbox: AgentInbox, code: str = "boom") -> list[float]:
    """Fail the inbox's only event on every attempt, and return the delays in seconds."""
    delays, error = [], Failure(code, "It broke.")
    while (result := inbox.release(event := inbox.take_one(), error=error))["status"] == "pending":
        failed_at = inbox.read(event.id)["last_error"]["at"]
        retry_at = datetime.fromisoformat(result["not_before"] or failed_at)
        delays.append((retry_at - datetime.fromisoformat(failed_at)).total_seconds())
        pass_time(inbox.database, delays[-1])
        inbox.run_due()
    return delays


@pytest.mark.parametrize(
    ("fields", "delays"),
    [
        ({}, [5, 50, 480, 3600]),
        ({"max_attempts": 7}, [5, 50, 480, 3600, 3600, 3600]),
        ({"report": frozenset({"completed"})}, [5, 50, 480, 3600]),
        ({"backoff": (5.0, 900.0)}, [5, 10, 20, 40]),
        ({"backoff": (1.0, 3.0)}, [1, 2, 3, 3]),
        ({"backoff": (0.0, 9.0)}, [0, 0, 0, 0]),
        ({"backoff": (3600.0, 3600.0), "max_attempts": 40}, [3600] * 39),
        ({"type": "work_assignment", "max_attempts": 10}, [5, 10, 20, 40, 80, 160, 320, 640, 900]),
    ],
)
def test_longest_delays(inbox: AgentInbox, fields: dict[str, Any], delays: list[float]) -> None:
    inbox.publish(**fields)
    assert fail_until_quarantined(inbox) == delays


def test_shortest_delays(inbox: AgentInbox, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(retries.random, "random", lambda: 0.0)
    inbox.publish()
    assert fail_until_quarantined(inbox) == [4, 40, 384, 2880]
    inbox.publish(backoff=(5.0, 900.0))
    assert fail_until_quarantined(inbox) == [0, 0, 0, 0]


def test_crash_that_a_restarted_worker_reports_has_the_delays_of_an_expired_lease(
    inbox: AgentInbox,
) -> None:
    inbox.publish()
    assert fail_until_quarantined(inbox, "consumer_lost") == [5, 10, 20, 40]


def test_delay_after_an_expired_lease_doubles(inbox: AgentInbox) -> None:
    inbox.publish(max_attempts=9)
    for _ in range(6):
        inbox.fail(inbox.take_one())
    event = inbox.take_one(lease_seconds=30)
    lease_end = inbox.row(event.id).claim_expires_at
    pass_time(inbox.database, 30)
    inbox.run_due()
    assert (inbox.row(event.id).not_before - lease_end).total_seconds() == 320


@pytest.mark.parametrize(
    ("fields", "delays"),
    [
        ({}, [2, 3]),
        ({"delay_seconds": 60}, [2, 3]),
        ({"max_attempts": 2}, [2]),
        ({"backoff": (0.0, 0.0)}, [0, 0]),
        ({"project": "q"}, [5, 50, 480, 3600]),
    ],
)
def test_project_supplies_what_the_publication_omits(
    inbox: AgentInbox, fields: dict[str, Any], delays: list[float]
) -> None:
    configure(inbox, max_attempts=3, backoff=BACKOFF)
    inbox.publish(**fields)
    pass_time(inbox.database, 60)
    assert fail_until_quarantined(inbox) == delays


def test_project_defaults_apply_to_delivery_reports(inbox: AgentInbox) -> None:
    configure(inbox, max_attempts=3, backoff=BACKOFF)
    sender = inbox.tenant.agent()
    inbox.publish(producer=sender.agent, report=frozenset({"completed"}), max_attempts=1)
    inbox.ack(inbox.take_one())
    assert fail_until_quarantined(sender) == [2, 3]


def test_changed_defaults_leave_events_and_idempotency_keys_alone(inbox: AgentInbox) -> None:
    configure(inbox, max_attempts=3, backoff=BACKOFF)
    inbox.publish(idempotency_key="k")
    configure(inbox, max_attempts=None, backoff=None)
    assert inbox.publish(idempotency_key="k").existing
    assert fail_until_quarantined(inbox) == [2, 3]
    inbox.publish()
    assert fail_until_quarantined(inbox) == [5, 50, 480, 3600]


@pytest.mark.parametrize(
    ("changes", "pointer"),
    [
        ({"max_attempts": 0}, "/max_attempts"),
        ({"max_attempts": 101}, "/max_attempts"),
        ({"backoff": BACKOFF | {"base_seconds": 4}}, "/backoff/base_seconds"),
        ({"backoff": BACKOFF | {"base_seconds": float("nan")}}, "/backoff/base_seconds"),
        ({"backoff": BACKOFF | {"max_seconds": 86_401}}, "/backoff/max_seconds"),
    ],
)
def test_invalid_defaults_are_rejected(
    inbox: AgentInbox, changes: dict[str, Any], pointer: str
) -> None:
    set_rules(inbox.database, max_delay_days=1)
    with pytest.raises(ValidationFailed) as caught:
        configure(inbox, **changes)
    assert caught.value.members["errors"][0]["pointer"] == pointer
