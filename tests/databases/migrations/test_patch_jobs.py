"""Test that no job with a merge patch can run or be continued after the upgrade that drops it."""

from __future__ import annotations

from datetime import UTC, datetime

from sqlalchemy import column, insert, select, table

from restante.models.bulk import BulkJob, BulkJobItem
from restante.storage.engine import make_engine
from restante_server.app_root import MIGRATIONS
from restante_server.migrate import upgrade

ZEROS = dict.fromkeys(
    [
        "forced",
        "stagger_ms",
        "matched",
        "later_settled",
        "beyond_dedup_horizon",
        "capped",
        "total",
        "done",
        "skipped",
    ],
    0,
)


def test_upgrade_stops_only_patch_jobs(empty_database_url: str) -> None:
    engine, now = make_engine(empty_database_url), datetime.now(UTC).replace(tzinfo=None)
    shared = {"tenant_id": bytes(16), "reason": "r", "actor_kind": "cli", "created_at": now}
    old_jobs = [
        {"action": "redrive", "state": "running", "due_at": now},
        {"action": "patch", "state": "running", "due_at": now},
        {"action": "patch", "state": "cancelled", "finished_at": now, "needs_attention": True},
        {"action": "patch", "state": "completed", "finished_at": now},
    ]
    upgrade(engine, MIGRATIONS, "0005")
    with engine.begin() as connection:
        for number, job in enumerate(old_jobs):
            id_ = bytes([number] * 16)
            for name, row in (
                ("restante_triage_job", {"job_id": id_, **ZEROS, **shared, **job}),
                ("restante_triage_item", {"job_id": id_, "ordinal": 0, "event_id": id_}),
            ):
                connection.execute(insert(table(name, *map(column, row))), row)
    upgrade(engine, MIGRATIONS)
    with engine.connect() as connection:
        jobs = connection.execute(select(BulkJob.__table__).order_by(BulkJob.job_id)).all()
        assert connection.scalars(select(BulkJobItem.job_id)).all() == [jobs[0].job_id]
    engine.dispose()
    assert [(job.action, job.state, job.needs_attention) for job in jobs] == [
        ("redrive", "running", False),
        ("amend", "cancelled", False),
        ("amend", "cancelled", False),
        ("amend", "completed", False),
    ]
    assert jobs[1].finished_at >= now.replace(microsecond=0)
