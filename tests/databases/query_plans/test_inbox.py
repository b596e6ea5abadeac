"""Inbox operations read rows in proportion to their results (see row_budgets.py)."""

from __future__ import annotations

import os
from pathlib import Path

import orjson
import pytest

from restante.inbox.leasing.claim import ClaimOptions
from tests.support.databases.large_inbox import Amounts, Large, fill
from tests.support.databases.per_worker import TestDatabase, create_with_tables
from tests.support.databases.plans import cost_of, faults, plan
from tests.support.databases.row_budgets import GUARDS, tried
from tests.support.factories import make_tenant, set_rules

pytestmark = [
    pytest.mark.slow,
    pytest.mark.servers_only,
    pytest.mark.timeout(900),
]
SCALE = float(os.environ.get("RESTANTE_PLAN_SCALE", "0.1"))

_made: dict[str, Large] = {}


@pytest.fixture
def large(backend: str, worker_folder: Path, worker_name: str) -> Large:
    if backend not in _made:
        url, engine = create_with_tables(backend, f"restante_{worker_name}_plans", worker_folder)
        _made[backend] = _make(TestDatabase(backend, url, engine))
    large = _made[backend]
    large.inbox.database.clock_offset *= 0
    return large


def _make(database: TestDatabase) -> Large:
    set_rules(database, max_pending=100_000_000)
    tenant, amounts = make_tenant(database), Amounts().scaled(SCALE)
    inbox, p, q = tenant.agent(), tenant.projects["p"], tenant.projects["q"]
    inbox.publish()
    first = inbox.take_one()
    with database.engine.connect() as connection:
        fill(connection, inbox.id, amounts, project_id=p.id, elsewhere_id=q.id)
    inbox.ack(first)
    return Large(inbox, amounts, "p")


@pytest.mark.parametrize("verb", GUARDS)
def test_operations_stay_within_row_budgets(large: Large, verb: str) -> None:
    database = large.inbox.database
    for guard in GUARDS[verb](large):
        cost = cost_of(database, guard.work)
        assert cost.statements
        wrong = faults(database.engine, cost, sorts=guard.sorts)
        assert not wrong, (guard.case, wrong)
        assert cost.rows <= guard.rows, (guard.case, cost.rows, cost.statements)


def test_claim_uses_its_index_without_sorting(large: Large) -> None:
    inbox = large.inbox
    request = ClaimOptions(projects=(inbox.tenant.projects[large.slug],), limit=10)
    cost = cost_of(inbox.database, lambda s: tried(s, inbox, request))
    locks = [s for s in cost.statements if "SKIP LOCKED" in s]
    assert locks
    for statement in locks:
        entries, events = plan(inbox.database.engine, statement)
        assert (entries.table, entries.access) == ("restante_queue_entry", "ref")
        assert (events.access, events.key) == ("eq_ref", "PRIMARY")
        assert "filesort" not in entries.extra
        assert "temporary" not in entries.extra


def test_claim_across_projects_locks_by_whole_primary_keys(large: Large) -> None:
    inbox = large.inbox
    request = ClaimOptions(projects=tuple(inbox.tenant.projects.values()), limit=10)
    cost = cost_of(inbox.database, lambda s: tried(s, inbox, request))
    (lock,) = [s for s in cost.statements if "SKIP LOCKED" in s]
    (step,) = plan(inbox.database.engine, lock)
    assert (step.access, step.key) == ("range", "PRIMARY")
    assert "filesort" not in step.extra
    assert "temporary" not in step.extra


def test_read_after_retention_starts_at_the_floor(large: Large) -> None:
    inbox = large.inbox
    for guard in GUARDS["retention"](large):
        cost_of(inbox.database, guard.work)
    floor = inbox.inbox_row().oldest_cursor
    assert floor >= 20
    page = inbox.page(limit=1)
    assert orjson.loads(page.events[0])["sequence_number"] == floor + 1
