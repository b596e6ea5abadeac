"""Limit the work of frequent requests, and of the background jobs that follow them.

Each request includes one statement that confirms the caller.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest

from tests.blueprints.support.event_costs import measure_costs
from tests.support.databases.per_worker import TestDatabase, create_with_tables
from tests.support.world import Caller, World

pytestmark = [
    pytest.mark.all_databases,
    pytest.mark.innodb_only(reason="counts the statements of a claim"),
]

COLUMNS = ("requests", "transactions", "statements")
BUDGETS = {
    ("sqlite", "publish 1"): (1, 1, 9),
    ("sqlite", "claim, then ack 1"): (2, 2, 15),
    ("sqlite", "ack with claim 1"): (1, 1, 13),
    ("sqlite", "publish 100"): (1, 1, 8),
    ("sqlite", "claim, then ack 100"): (2, 2, 15),
    ("sqlite", "ack with claim 100"): (1, 1, 13),
    ("sqlite", "jobs for 1"): (0, 7, 28),
    ("sqlite", "jobs for 1000"): (0, 6, 26),
    ("mysql", "publish 1"): (1, 1, 11),
    ("mysql", "claim, then ack 1"): (2, 2, 19),
    ("mysql", "ack with claim 1"): (1, 1, 15),
    ("mysql", "publish 100"): (1, 1, 12),
    ("mysql", "claim, then ack 100"): (2, 2, 19),
    ("mysql", "ack with claim 100"): (1, 1, 15),
    ("mysql", "jobs for 1"): (0, 7, 36),
    ("mysql", "jobs for 1000"): (0, 6, 32),
}
"""The measured `COLUMNS` for the number of events in the name. "mysql" includes MariaDB.

The project keeps no payloads. Another test counts the statement that keeps them.
"""
HOW_TO_UPDATE = (
    "If the additional work is intended, copy the printed rows to BUDGETS in this file. To print "
    "them for all databases, run: pytest -n0 -s -k budget tests/blueprints/test_statement_counts.py"
)


def test_events_stay_within_budget_on_sqlite(tmp_path: Path) -> None:
    url, engine = create_with_tables("sqlite", "costs", tmp_path)
    engine.dispose()
    check_budgets(TestDatabase("sqlite", url, engine), tmp_path)


@pytest.mark.servers_only
def test_events_stay_within_budget_on_a_server(database: TestDatabase, tmp_path: Path) -> None:
    """Servers have their own code for batches."""
    with database.engine.begin() as connection:  # The ids of earlier tests would be polled as gaps.
        connection.exec_driver_sql("TRUNCATE TABLE restante_notification")
    check_budgets(database, tmp_path)


def check_budgets(database: TestDatabase, folder: Path) -> None:
    costs, problems = measure_costs(database.url, folder), []
    print(f"\n    # {database.kind}")  # noqa: T201 - See HOW_TO_UPDATE.
    for scenario, work in costs.items():
        counts = [work.get(column, Counter()) for column in COLUMNS]
        totals = tuple(count.total() for count in counts)
        print(f'    ("{database.dialect}", "{scenario}"): {totals},')  # noqa: T201 - The same.
        seen = totals[2:] if scenario.startswith("jobs") else totals  # Idle passes are subtracted.
        assert all(seen), "A counter no longer sees the server's work."
        budgets = BUDGETS.get((database.dialect, scenario), (0, 0, 0))
        for column, count, limit in zip(COLUMNS, counts, budgets, strict=True):
            if count.total() > limit:
                problems.append(f"{scenario}: {count.total()} {column}, but the limit is {limit}.")
                problems += [f"{number:8} {name}" for name, number in count.most_common(15)]
    if problems:
        pytest.fail("\n".join([*problems, HOW_TO_UPDATE]), pytrace=False)


@pytest.mark.parametrize("batch", [1, 20])
@pytest.mark.parametrize("keeps_payloads", [False, True])
@pytest.mark.usefixtures("database")
def test_statement_count_does_not_grow_with_batch_size(
    world: World,
    alice: Caller,
    bob: Caller,
    record_statements: Callable[[], Any],
    batch: int,
    *,
    keeps_payloads: bool,
) -> None:
    if not keeps_payloads:
        world.keep_no_payloads()
    message = {"project": "main", "payload": {"type": "t"}}
    bob.publish(alice)
    alice.claim()
    with record_statements() as publishing:
        created = bob.post(f"/api/v1/agents/{alice.id}/events", {"events": [message] * batch})
    assert created.status_code == 201
    with record_statements() as reading:
        alice.get("A/inbox?limit=50")
    with record_statements() as claiming:
        events = alice.claim(limit=batch)
    named = [{"event_id": e["event_id"], "claim_generation": 1} for e in events]
    with record_statements() as acking:
        settled = alice.post("A/inbox/settle", {"ack": named})
    assert [r["status"] for r in settled.json["results"]] == ["completed"] * batch
    with record_statements() as claiming_nothing:
        assert alice.claim() == []
    assert len(publishing) <= 9, publishing
    assert len(reading) <= 5, reading
    assert len(claiming) <= 7, claiming
    copies = [text for text in acking if "restante_kept_payload" in text]
    assert len(copies) == keeps_payloads
    assert len(acking) - len(copies) <= 5, acking
    assert len(claiming_nothing) <= 2, claiming_nothing


@pytest.mark.usefixtures("database")
def test_claim_id_adds_one_statement(
    alice: Caller, bob: Caller, record_statements: Callable[[], Any]
) -> None:
    bob.publish(alice)
    alice.claim(limit=1)
    bob.publish(alice)
    with record_statements() as claiming:
        assert len(alice.claim(claim_id="a-claim-with-a-name")) == 1
    assert len(claiming) <= 8, claiming


@pytest.mark.usefixtures("database")
def test_rejected_requests_only_confirm_the_caller(
    alice: Caller, record_statements: Callable[[], Any]
) -> None:
    """Only the first denial of each kind in a minute writes an audit entry."""
    alice.claim()
    alice.get("/api/v1/agents/agt_other/inbox")
    alice.get("A/inbox?projects=other")
    with record_statements() as refused:
        assert alice.post("A/inbox/claim", {"limit": 0}).status_code == 422
        assert (
            alice.post("A/inbox/claim", data=b"{", content_type="application/json").status_code
            == 400
        )
        assert alice.get("/api/v1/agents/agt_other/inbox").status_code == 404
        assert alice.get("A/inbox?projects=other").status_code == 403
        assert alice.get("A/inbox/evt_nonsense").status_code == 404
        assert alice.get("/problems/stale-claim").status_code == 200
    assert len(refused) == 5
    assert all("restante_revoked_token" in statement for statement in refused)
