"""`restante event resend` takes a quarantined or cancelled event, and never runs a job twice."""

from __future__ import annotations

import pytest

from restante.ids import Prefix, parse_id
from restante.inbox.state import retention
from tests.blueprints.support.asks import ask, redrive
from tests.blueprints.support.erasure import change_project, erase
from tests.blueprints.support.events import settle, settle_next
from tests.blueprints.support.failed_calls import PREFIX, build_error


def get_status(cli, event_id):
    return cli.json("event show", event_id)["status"]


def test_quarantined_job_redoes_a_step_and_is_closed(cli, jobs):
    original = jobs.start()
    jobs.step("refund", "reply")
    jobs.quarantine()
    assert "no such step" in cli.error("event resend --from-step typo", original)
    assert get_status(cli, original) == "quarantined"
    assert "original was discarded" in cli.run("event resend --from-step reply", original).stdout
    assert jobs.claim_saved() == (["refund"], [])
    assert get_status(cli, original) == "cancelled"
    assert "event.discard" in cli.list_audited()
    assert f"replaced by {jobs.claimed['event_id']}" in cli.error("event resend", original)


def test_quarantined_job_starts_from_a_failed_call(cli, jobs):
    original = jobs.start()
    jobs.fail(1, ship=[build_error()])
    jobs.fail(2, mail=[build_error()])
    jobs.quarantine()
    cli.json("event resend --from-step mail", original)
    assert jobs.claim_saved() == ([f"{PREFIX}1"], [])


@pytest.mark.parametrize("option", ["--from-step log", "--keep-steps"])
def test_approval_of_a_quarantined_job_is_not_copied(cli, jobs, option):
    original = jobs.start()
    jobs.step("draft")
    jobs.ask_person("review")
    jobs.step("send", "log")
    jobs.quarantine()
    assert "a person" in cli.json(f"event resend {option}", original)["warning"]
    assert jobs.claim_saved() == (["draft"], [])


def test_job_that_was_cancelled_to_withdraw_an_approval_keeps_its_earlier_steps(cli, jobs):
    original = jobs.start()
    jobs.step("voucher")
    question = ask(jobs.writer, jobs.claimed, jobs.person.inbox, name="refund")
    jobs.person.answer(question, "accept")
    cli.json("event cancel", original)
    cli.json("event resend --keep-steps", original)
    assert jobs.claim_saved() == (["voucher"], [])


def test_cancelled_scheduled_event_is_sent_until_it_is_erased(cli, jobs):
    (event,) = jobs.researcher.publish(jobs.writer, delay_seconds=600)
    cli.json("event cancel", event["event_id"])
    assert cli.json("event resend", event["event_id"])["event_id"] == jobs.claim()["event_id"]
    erase(jobs.admin, event)
    assert "was erased" in cli.error("event resend", event["event_id"])


def test_archived_cancelled_event_is_refused_with_the_cause(cli, jobs):
    original = jobs.start()
    jobs.step("a", "b")
    jobs.quarantine()
    cli.json("event cancel", original)
    jobs.world.pass_time(31 * 86_400)
    inbox_id, run = parse_id(Prefix.AGENT, jobs.writer.id), jobs.world.state.database.run
    run(lambda session: retention.advance_oldest_cursor(session, inbox_id))
    assert run(lambda session: retention.archive(session, inbox_id)) == 1
    assert "was archived" in cli.error("event resend --from-step b", original)


def test_redriven_or_amended_event_is_refused(cli, jobs):
    original = jobs.start()
    jobs.quarantine()
    redrive(jobs.world, jobs.admin, original)
    assert "is pending" in cli.error("event resend", original)
    jobs.claim()
    jobs.quarantine()
    redrive(jobs.world, jobs.admin, original, amend={"payload": {"n": 2}})
    assert f"replaced by {jobs.claim()['event_id']}" in cli.error("event resend", original)


@pytest.mark.parametrize(("policy", "copy_is_first"), [("hold", True), ("skip", False)])
def test_copy_takes_the_place_that_its_original_holds(cli, jobs, policy, copy_is_first):
    change_project(jobs.admin, on_quarantine=policy)
    original = jobs.start(ordering_key="k")
    (later,) = jobs.researcher.publish(jobs.writer, ordering_key="k")
    jobs.step("a", "b")
    jobs.quarantine()
    if policy == "hold":  # The inbox is full of the events that wait for the original.
        jobs.admin.call("PATCH", f"admin/agents/{jobs.writer.id}", json={"max_pending": 1})
    copy = cli.json("event resend --from-step b", original)
    for expected in (copy, later) if copy_is_first else (later, copy):
        assert [jobs.claim()["event_id"], jobs.writer.claim()] == [expected["event_id"], []]
        jobs.finish()


def test_job_that_asked_the_original_learns_that_it_was_cancelled(cli, jobs):
    jobs.start()
    question = ask(jobs.writer, jobs.claimed, jobs.researcher, name="facts")
    settle_next(jobs.researcher, "reject", reason="Broken")
    cli.json("event resend", question)
    settle_next(jobs.researcher, "ack", result="Late")
    assert jobs.claim()["answers"]["facts"]["status"] == "cancelled"


@pytest.mark.parametrize("ending", ["ack", "reject"])
def test_copy_runs_under_the_originals_rules(cli, jobs, ending, monkeypatch):
    monkeypatch.setattr("random.random", lambda: 0.5)  # The delay is half of the backoff.
    rules = {"priority": 7, "max_attempts": 2, "reply_to": "researcher", "causation_id": "mail-6"}
    backoff = {"base_seconds": 3000, "max_seconds": 3000}
    jobs.start(**rules, backoff=backoff, expires_in_seconds=90_000)
    original = jobs.claimed
    settle(jobs.writer, original, ending, **({"reason": "Broken"} if ending == "reject" else {}))
    cli.json("event resend", original["event_id"])
    copy, kept = jobs.claim(), [*rules, "expires_at"]
    assert [copy[name] for name in kept] == [original[name] for name in kept]
    settle(jobs.writer, copy, "release", error={"code": "broken", "message": "Broken"})
    jobs.world.pass_time(600)
    assert (get_status(cli, copy["event_id"]), jobs.writer.claim()) == ("pending", [])


def test_removed_reply_address_does_not_stop_a_copy(cli, jobs):
    original = jobs.start(reply_to="researcher")
    jobs.quarantine()
    cli.json("agent remove researcher --yes")
    cli.json("event resend", original)
    assert jobs.claim()["reply_to"] == jobs.researcher.id
