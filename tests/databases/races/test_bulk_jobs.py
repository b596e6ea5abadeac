"""A bulk job changes each event once, and none after it was cancelled."""

from __future__ import annotations

import pytest

from restante.bulk import jobs, runner
from tests.databases.races.players import Player, stop_before
from tests.restante.quarantine.factories import EVERYTHING, admin_of, order, poison, read, start
from tests.support.factories import AgentInbox

pytestmark = pytest.mark.servers_only


@pytest.mark.parametrize(("meanwhile", "redriven"), [("cancelled", 0), ("run elsewhere", 2)])
def test_overtaken_batch_changes_nothing(
    inbox: AgentInbox, monkeypatch: pytest.MonkeyPatch, meanwhile: str, redriven: int
) -> None:
    poison(inbox, 2)
    job_id = start(inbox, order(EVERYTHING))
    with stop_before(monkeypatch, runner, "_lock_eligible") as stop:
        slow = Player(inbox.database, lambda session: runner.run_batch(session, job_id))
        stop.wait_until_reached()
        if meanwhile == "cancelled":
            inbox.run(lambda session: jobs.cancel_job(session, admin_of(inbox.tenant), job_id))
        else:
            inbox.run(lambda session: runner.run_batch(session, job_id))
    with pytest.raises(runner.BatchConflict):
        slow.answer()
    job = read(inbox, job_id)
    assert (job.done, job.skipped, len(inbox.take(limit=5))) == (redriven, 0, redriven)
