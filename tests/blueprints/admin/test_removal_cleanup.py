"""Test that the rows that nobody can use or remove any more are pruned."""

from __future__ import annotations

from sqlalchemy import Table, func, select

from restante.models.auth import Login
from restante.models.callbacks import Callback, CallbackSecret
from restante.models.members import Role
from tests.blueprints.console.support.browser import signed_in
from tests.blueprints.support.administration import step
from tests.blueprints.support.browser_logins import McpClient, register
from tests.blueprints.support.callbacks import FakeReceiver, registered
from tests.support.jobs import make_job
from tests.support.world import Caller, World, verbs


def count_after_two_years(world: World, *tables: Table) -> list[int]:
    database = world.state.database
    world.signed_in.clear()  # A removed agent cannot renew its token.
    world.pass_time(2 * 365 * 86_400)
    make_job("cleanup", database).run_once()
    queries = [select(func.count()).select_from(table) for table in tables]
    return database.run(lambda session: [session.execute(query).scalar_one() for query in queries])


def test_webhooks_of_a_removed_agent_are_pruned(
    world: World, admin: Caller, fake_receiver: FakeReceiver, callback_agent: Caller
) -> None:
    other = world.agent("acme", "other", verbs("main", "read", "claim", "callback"))
    for agent in (callback_agent, other):
        registered(agent)
    step(admin, callback_agent, "remove")
    assert count_after_two_years(world, Callback.__table__, CallbackSecret.__table__) == [1, 1]


def test_expired_login_is_pruned(world: World, alice: Caller) -> None:
    McpClient(signed_in(world, role=Role.TENANT_ADMIN), register(world)).log_in(alice)
    assert count_after_two_years(world, Login.__table__) == [0]
