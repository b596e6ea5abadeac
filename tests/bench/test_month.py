"""The history of the scenario `month` is what its description says, and its targets can fail."""

from __future__ import annotations

from datetime import timedelta
from pathlib import Path
from typing import Any

from sqlalchemy import func, select

from bench.harness.month import AGE, write_month
from bench.harness.scenario import Result
from bench.report import format_month
from bench.scenarios.month import list_targets
from restante.lifecycle import State
from restante.models.callbacks import CallbackAttempt
from restante.models.inbox import InboxEvent
from restante.models.questions import Answer
from restante.storage.clock import database_now
from tests.support.serving import copy_sqlite_template
from tests.support.world import open_world


def test_history_covers_a_month_and_every_kind_of_record(tmp_path: Path) -> None:
    url = f"sqlite:///{tmp_path}/month.db"
    copy_sqlite_template(url)
    with open_world(url, {"rate_limit_per_second": 0}, populate=False) as world:
        write_month(world, 1_000, 1_000)
        run = world.state.database.run

        def read(*columns: Any) -> Any:
            return run(lambda session: session.scalar(select(*columns)))

        by_state = select(InboxEvent.state, func.count()).group_by(InboxEvent.state)
        states = {state: count for state, count in run(lambda s: s.execute(by_state).all())}  # noqa: C416 - rows are not pairs to mypy
        age = run(database_now) - read(func.min(InboxEvent.available_at))
        assert AGE <= age < AGE + timedelta(hours=1)
        assert (states[State.QUARANTINED], sum(states.values())) == (2, 1_010)
        assert states[State.COMPLETED] == 1_010 - 2 - 100
        assert read(func.count(CallbackAttempt.attempt_id)) == 500
        assert read(func.count(Answer.event_id)) == 10


def build_size(events: int, *, page: float, poll: float, copy: float) -> Result:
    quick = {"Page: Events": page, "Poll: Events": 0.1, "Poll: Events of a rare type": poll}
    search = {"seconds": {"type": 1.0}, "failed": 0, "slowest_publish_ms": 20}
    costs = {"quick": quick, "long": {"`db copy`": copy}, "search": search}
    return {"events": events, "mariadb": costs}


def list_missed(**large: float) -> list[str]:
    file = {"events": 100, "payload_bytes": 1_000, "bytes": 110, "compact_bytes": 100}
    sizes = [build_size(10, page=0.1, poll=0.1, copy=1), build_size(100, **large)]
    results = {"sizes": sizes, "files": [file]}
    assert "| `db copy` | 1.0 s |" in format_month(results)
    return [target.detail or target.name for target in list_targets(results) if not target.met]


def test_costs_that_follow_their_work_meet_the_targets() -> None:
    assert list_missed(page=0.12, poll=0.1, copy=10) == []


def test_costs_that_grow_faster_than_their_work_miss_the_targets() -> None:
    assert list_missed(page=1, poll=0.16, copy=100) == [
        "Page: Events",
        "`db copy`",
        "mariadb: poll of a filtered list vs the plain list",
    ]
