"""`restante event cancel` takes the ID of one event."""

from __future__ import annotations


def test_only_that_event_is_cancelled_and_a_repeat_is_harmless(cli, jobs):
    first, second = (jobs.researcher.publish(jobs.writer)[0]["event_id"] for _ in range(2))
    for _ in range(2):
        assert cli.json("event cancel", first) == {"event_id": first, "status": "cancelled"}
    assert cli.list_audited() == ["event.cancel"]
    assert jobs.claim()["event_id"] == second


def test_worker_of_a_claimed_event_is_asked_to_stop(cli, jobs):
    event_id = jobs.start()
    assert "Asked the worker" in cli.run("event cancel", event_id).stdout
    jobs.finish()
    assert "already completed" in cli.error("event cancel", event_id)


def test_unknown_id_or_further_selection_cancels_nothing(cli, jobs):
    (event,) = jobs.researcher.publish(jobs.writer)
    for wrong in ("evt_1", ""):
        assert "No event in this tenant" in cli.error("event cancel", wrong)
    for option in ("--dry-run", "--type other"):
        assert cli.run(f"event cancel {option}", event["event_id"]).exit_code == 2
    assert jobs.claim()["event_id"] == event["event_id"]
