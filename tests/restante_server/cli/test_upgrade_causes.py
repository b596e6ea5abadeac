"""An upgrade splits the causes in quarantine that an earlier release had merged."""

from __future__ import annotations

from pathlib import Path

import pytest
from sqlalchemy import select, update

from restante.models.inbox import EventFailure
from restante.storage.engine import make_engine
from restante.storage.transaction import Database
from restante_server.cli.db import upgrade_schema
from restante_server.config import load_settings
from tests.support.factories import AgentInbox, make_tenant


def quarantine(inbox: AgentInbox, signature: str, *reasons: str) -> None:
    for reason in reasons:
        event_id = inbox.publish().event_id
        inbox.reject(inbox.take_one(), reason)
        old = update(EventFailure).filter_by(event_id=event_id).values(failure_signature=signature)
        inbox.run(lambda session, old=old: session.execute(old))


def test_upgrade_splits_only_the_causes_that_have_several_errors(
    empty_database_url: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("restante.inbox.events.regrouping.BATCH_SIZE", 1)
    monkeypatch.setenv("RESTANTE_DATABASE_URL", empty_database_url)
    monkeypatch.chdir(tmp_path)
    settings = load_settings()
    upgrade_schema(settings)
    engine = make_engine(empty_database_url)
    inbox = make_tenant(Database(engine)).agent()
    quarantine(inbox, "a" * 32, "Job 1 got a 429", "Job 2 got a 429", "Job 3 got a 403")
    quarantine(inbox, "b" * 32, "No row 1", "No row 2")
    query = select(EventFailure.failure_signature).order_by(EventFailure.message)
    results = []
    for _ in range(2):
        upgrade_schema(settings)
        results.append(inbox.run(lambda session: session.scalars(query).all()))
    engine.dispose()
    first, second, third, *others = results[0]
    assert first == second != third
    assert (others, results[1]) == (["b" * 32] * 2, results[0])
