"""Loaded objects are never stale, and their changes are written in the order of the code."""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from typing import Any

import pytest
from sqlalchemy import select, update
from sqlalchemy.orm import Session

from restante.errors import Overloaded
from restante.models.accounts import Tenant
from restante.storage.session import UnflushedChanges
from restante.storage.transaction import RetryTransaction, is_retry
from tests.support.databases.per_worker import TestDatabase
from tests.support.factories import make_tenant

Run = Callable[[Callable[[Session], Any]], Any]


@pytest.fixture(params=[False, True], ids=["ordinary", "delivery"])
def run(database: TestDatabase, request: pytest.FixtureRequest) -> Run:
    make_tenant(database)
    return partial(database.run, delivery=request.param)


def load(session: Session) -> Tenant:
    return session.scalars(select(Tenant)).one()


def test_object_follows_an_update_statement_also_after_the_commit(run: Run) -> None:
    def work(session: Session) -> Tenant:
        tenant = load(session)
        session.execute(update(Tenant).values(max_pending=1))
        assert tenant.max_pending == 1
        session.execute(update(Tenant.__table__).values(max_pending=2))
        return tenant

    assert run(work).max_pending == 2


def test_locking_read_refreshes_a_loaded_object(run: Run) -> None:
    def work(session: Session) -> int | None:
        tenant = load(session)
        session.connection().exec_driver_sql("UPDATE restante_tenant SET max_pending = 3")
        session.scalars(select(Tenant).with_for_update()).one()
        return tenant.max_pending

    assert run(work) == 3


def test_statement_cannot_overtake_a_change(run: Run) -> None:
    def work(session: Session) -> None:
        load(session).max_pending = 4
        load(session)

    with pytest.raises(UnflushedChanges, match=r"Tenant.*session\.flush"):
        run(work)
    assert run(load).max_pending is None


def test_retry_starts_with_an_empty_session_and_commits_its_last_change(run: Run) -> None:
    loaded = []

    def work(session: Session) -> None:
        assert not list(session)
        loaded.append(tenant := load(session))
        tenant.max_pending = (tenant.max_pending or 0) + 1
        if not is_retry(session):
            session.flush()
            raise RetryTransaction

    run(work)
    assert (len(loaded), run(load).max_pending) == (2, 1)


def test_last_failed_attempt_is_logged_with_its_origin(
    run: Run, caplog: pytest.LogCaptureFixture
) -> None:
    def lose_every_race(_session: Session) -> None:
        raise RetryTransaction

    with pytest.raises(Overloaded):
        run(lose_every_race)
    assert len(caplog.records) == 1
    assert "lose_every_race" in caplog.text
