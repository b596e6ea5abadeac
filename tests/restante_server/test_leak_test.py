"""Test that `restante leak-test` passes a correct build and catches broken ones."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import pytest
from sqlalchemy import Engine, delete, text, update

from restante import lifecycle
from restante.inbox.state import retention
from restante.lifecycle import State
from restante.models.accounts import Tenant
from restante.models.inbox import InboxEvent
from restante.quarantine import redrive
from restante.storage import migrate as schema
from restante.storage.engine import make_engine
from restante.storage.prune import delete_rows
from restante.storage.transaction import Database
from restante_server import migrate
from restante_server.leak_test import run as leak_run
from restante_server.leak_test.run import CHECKS
from restante_server.leak_test.sandbox import GuaranteeViolated, NotDisposable, create_sandbox
from restante_server.leak_test.schema_checks import DeletionMonitor
from tests.restante.mutants import in_place_of
from tests.support.databases.per_worker import TestDatabase, create_empty
from tests.support.factories import AgentInbox, enroll_tenant
from tests.support.paths import ROOT

pytestmark = pytest.mark.slow

MIGRATIONS = ROOT / "migrations"


@pytest.fixture
def engine(empty_database_url: str) -> Iterator[Engine]:
    created = make_engine(empty_database_url, busy_seconds=5)
    yield created
    created.dispose()


@pytest.fixture
def embedded(tmp_path: Path) -> Iterator[Engine]:
    """An SQLite database for tests that patch the Python code."""
    created = make_engine(create_empty("sqlite", "disposable", tmp_path))
    migrate.upgrade(created, MIGRATIONS)
    yield created
    created.dispose()


def leaks(engine: Engine) -> dict[str, str]:
    """Run the in-process checks and return the failures by name."""
    ground = create_sandbox(engine, MIGRATIONS, seed=1)
    deletions = DeletionMonitor(engine)
    checks = [leak_run._run_check(name, step, ground) for name, step in CHECKS.items()]
    found = {check.name: check.detail for check in checks if not check.ok}
    try:
        leak_run._check_deletions(deletions)
    except GuaranteeViolated as leak:
        found["no_quarantined_row_deleted"] = str(leak)
    return found


@pytest.mark.long_simulation(reason="repeats the leak test")
@pytest.mark.all_databases
def test_correct_build_passes_repeatedly(engine: Engine) -> None:
    assert leaks(engine) == {}
    assert leaks(engine) == {}


def _no_fence(*_: Any) -> None:
    return None


def _without_attempt_limit(real: Callable[..., Any]) -> Callable[..., Any]:
    """Wrap `next_state` so that an event always gets another attempt."""
    return lambda event, *rest, **named: real(event._replace(attempts=0), *rest, **named)


def _resetting_generation(real: Callable[..., Any]) -> Callable[..., Any]:
    """Wrap `redrive` so that it resets the claim generation."""

    def redrive(session: Any, tenant_id: bytes, event_id: bytes, **named: Any) -> None:
        real(session, tenant_id, event_id, **named)
        row = InboxEvent.event_id == event_id
        session.execute(update(InboxEvent).where(row).values(claim_generation=0))

    return redrive


def _deleting_quarantined(real: Callable[..., Any]) -> Callable[..., Any]:
    """Wrap `archive` so that it deletes quarantined events."""

    def archive(session: Any, recipient_id: bytes) -> int:
        mine = InboxEvent.recipient_id == recipient_id
        rubbish = InboxEvent.state == State.QUARANTINED.value
        session.execute(delete(InboxEvent).where(mine, rubbish))
        moved: int = real(session, recipient_id)
        return moved

    return archive


@pytest.mark.long_simulation(reason="runs the leak test on each broken build")
@pytest.mark.parametrize(
    ("function", "broken", "caught"),
    [
        (lifecycle.check_fence, lambda _: _no_fence, {"stale_claims", "replay"}),
        (
            lifecycle.next_state,
            _without_attempt_limit,
            {"poison_threshold", "replay", "quarantine_is_kept"},
        ),
        (redrive.redrive, _resetting_generation, {"replay"}),
        (
            retention.archive,
            _deleting_quarantined,
            {"quarantine_is_kept", "no_quarantined_row_deleted"},
        ),
    ],
    ids=["without the fence", "without a threshold", "redrive starts again", "greedy retention"],
)
def test_a_broken_build_is_caught(
    embedded: Engine, function: Any, broken: Any, caught: set[str]
) -> None:
    with in_place_of(function, broken(function)):
        found = leaks(embedded)
    assert caught <= found.keys(), found


@pytest.mark.all_databases
def test_monitor_sees_a_quarantined_event_that_is_deleted_by_key(
    database: TestDatabase, inbox: AgentInbox
) -> None:
    """Retention deletes in this way, for which each database has its own SQL."""
    inbox.publish()
    inbox.reject(inbox.take_one())
    engine = make_engine(database.url)
    monitor = DeletionMonitor(engine)
    Database(engine).run(lambda session: delete_rows(session, InboxEvent.__table__))
    engine.dispose()
    assert len(monitor.violations) == 1


SCHEMA_DAMAGE = {
    "claim_index": "ALTER TABLE restante_queue_entry DROP PRIMARY KEY",
    "unique_idempotency": "ALTER TABLE restante_publication_key DROP PRIMARY KEY",
    "checked_rows": "ALTER TABLE restante_agent_inbox DROP CONSTRAINT"
    " ck_restante_agent_inbox_finished_has_time",
}


@pytest.mark.servers_only
def test_damaged_schema_is_caught(engine: Engine) -> None:
    migrate.upgrade(engine, MIGRATIONS)
    assert leaks(engine) == {}
    with engine.begin() as connection:
        for statement in SCHEMA_DAMAGE.values():
            connection.execute(text(statement))
    assert leaks(engine).keys() >= SCHEMA_DAMAGE.keys()


def test_database_in_use_is_rejected_and_untouched(engine: Engine) -> None:
    migrate.upgrade(engine, MIGRATIONS)
    database = Database(engine)
    enroll_tenant(database, name="acme")
    with pytest.raises(NotDisposable, match="acme"):
        create_sandbox(engine, MIGRATIONS, seed=1)
    count = text("SELECT COUNT(*) FROM restante_tenant")
    assert database.run(lambda session: session.execute(count).scalar()) == 1
    database.run(lambda session: session.execute(delete(Tenant)))


def test_database_with_foreign_tables_is_rejected(engine: Engine) -> None:
    with engine.begin() as connection:
        connection.execute(text("CREATE TABLE invoices (id INTEGER)"))
    with pytest.raises(NotDisposable, match="invoices"):
        create_sandbox(engine, MIGRATIONS, seed=1)
    assert schema.revision(engine) is None
