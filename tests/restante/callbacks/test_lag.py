"""Test how far behind the system status says that callbacks are."""

from __future__ import annotations

from collections.abc import Callable

import pytest

from restante.egress.errors import FailureCause
from restante.members.accounts import create_member
from restante.models.callbacks import CallbackMode
from restante.models.members import Role
from restante.operations.status import load_system_status
from restante.storage.clock import database_now
from tests.restante.callbacks.fakes import Hooks
from tests.support.factories import AgentInbox, pass_time

pytestmark = pytest.mark.usefixtures("stopped_clock")
ReadLag = Callable[[int], int | None]


@pytest.fixture
def read_lag(inbox: AgentInbox) -> ReadLag:
    """Return a function that lets seconds pass without a dispatcher, and returns the lag."""
    admin = inbox.run(
        lambda s: create_member(s, None, email="p@example.com", role=Role.PLATFORM_ADMIN)
    )

    def read(seconds: int) -> int | None:
        pass_time(inbox.database, seconds)
        since = dict(inbox.run(lambda s: load_system_status(s, admin)).due)["Callbacks"]
        return (inbox.run(database_now) - since).seconds if since else None

    return read


@pytest.mark.all_databases
@pytest.mark.parametrize("mode", CallbackMode)
def test_callback_is_behind_only_while_an_event_waits_to_be_sent(
    hooks: Hooks, inbox: AgentInbox, read_lag: ReadLag, mode: CallbackMode
) -> None:
    hooks.active(inbox, mode=mode, projects=["p"])
    inbox.publish(project="q")
    inbox.publish(delay_seconds=3_600)
    assert read_lag(180) is None
    inbox.publish()
    assert read_lag(20) == 20
    hooks.pass_once()
    assert read_lag(180) is None


def test_callback_of_a_paused_inbox_is_not_behind(
    hooks: Hooks, inbox: AgentInbox, read_lag: ReadLag
) -> None:
    hooks.active(inbox)
    inbox.set_limits(paused=True)
    inbox.publish()
    assert read_lag(180) is None


def test_failing_callback_is_behind_only_after_its_pause(
    hooks: Hooks, inbox: AgentInbox, read_lag: ReadLag
) -> None:
    hooks.active(inbox)
    inbox.publish()
    hooks.receiver.failing = FailureCause.CONNECT
    hooks.pass_once()
    assert read_lag(0) is None
    assert read_lag(180) in range(150, 180)
