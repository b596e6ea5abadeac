"""Test that a row about the past can be dismissed, and returns if the trouble goes on."""

from __future__ import annotations

from collections.abc import Callable
from itertools import count
from typing import NamedTuple

import pytest

from restante.models.members import Role
from restante_server.jobs import stats
from tests.blueprints.console.support.browser import signed_in, visit
from tests.blueprints.console.support.pages import list_alerts
from tests.blueprints.console.support.publishing import deliver, make_source
from tests.blueprints.support.asks import run_timers
from tests.blueprints.support.events import settle
from tests.support.jobs import make_job
from tests.support.world import Caller, World, verbs

pytestmark = [pytest.mark.quick, pytest.mark.usefixtures("database")]
HOUR = 3_600


class Trouble(NamedTuple):
    """One kind of row, with functions that cause a failure and a success in the same place."""

    path: str
    fail: Callable[[], object]
    succeed: Callable[[], object]


@pytest.fixture(params=["expired-events", "refused-deliveries"])
def trouble(request: pytest.FixtureRequest, world: World, alice: Caller) -> Trouble:
    source_id, numbers = make_source(world, alice), count()

    def save_history() -> None:
        stats.save_history(make_job("cleanup", world.state.database), world.state.counters)

    def expire() -> None:
        alice.token = world.token(alice, verbs("main"))
        alice.publish(alice, expires_in_seconds=30)
        run_timers(world, 31)
        save_history()

    def complete() -> None:
        alice.token = world.token(alice, verbs("main"))
        assert deliver(world, source_id, b'{"n": %d}' % next(numbers)).status_code == 200
        settle(alice, alice.claim()[0])
        save_history()

    def refuse() -> None:
        assert deliver(world, source_id, secret="forged").status_code == 401

    fail = expire if request.param == "expired-events" else refuse
    fail()
    assert len(list_alerts(world)) == 1
    return Trouble(f"/overview/{request.param}/dismiss", fail, complete)


def dismiss(world: World, trouble: Trouble) -> None:
    browser = signed_in(world)
    browser.get("/overview")
    browser.send(trouble.path)
    assert list_alerts(world) == []


def test_row_stays_hidden_while_there_are_successes(world: World, trouble: Trouble) -> None:
    dismiss(world, trouble)
    for _ in range(6):
        world.pass_time(5 * HOUR)
        trouble.succeed()
        trouble.fail()
        assert list_alerts(world) == []


def test_row_returns_after_an_hour_without_a_success(world: World, trouble: Trouble) -> None:
    dismiss(world, trouble)
    for rows in (0, 0, 1):
        world.pass_time(HOUR * 0.4)
        trouble.fail()
        assert len(list_alerts(world)) == rows
    trouble.succeed()
    assert len(list_alerts(world)) == 1


def test_row_returns_for_new_trouble_after_it_would_have_ended(
    world: World, trouble: Trouble
) -> None:
    dismiss(world, trouble)
    world.pass_time(25 * HOUR)
    trouble.succeed()
    trouble.fail()
    assert len(list_alerts(world)) == 1


def test_another_tenant_cannot_dismiss_the_row(world: World, trouble: Trouble) -> None:
    world.tenant("rival", "main")
    rival = signed_in(world, tenant="rival", email="r@example.com", role=Role.TENANT_ADMIN)
    form = visit(world, "/overview").page.form(trouble.path)
    assert rival.post(trouble.path, form | {"csrf": rival.token()}).status_code == 303
    assert len(list_alerts(world)) == 1


def test_dismissal_covers_only_what_the_page_showed(
    world: World, trouble: Trouble, bob: Caller
) -> None:
    browser = visit(world, "/overview")
    if "expired" in trouble.path:
        bob.publish(bob, expires_in_seconds=1)
        run_timers(world, 2)
        stats.save_history(make_job("cleanup", world.state.database), world.state.counters)
    else:
        deliver(world, make_source(world, bob, name="bob"), secret="forged")
    browser.send(trouble.path)
    (title,) = list_alerts(world)
    assert "bob" in title
