"""`restante event resend` sends a copy, which can keep the work before a chosen step."""

from __future__ import annotations

import pytest

from restante.context import MAX_STEP_BYTES
from restante.inbox.events import steps
from tests.blueprints.support.asks import build_ask
from tests.blueprints.support.erasure import erase
from tests.blueprints.support.events import try_settle
from tests.blueprints.support.past_jobs import Jobs
from tests.restante_server.cli.runner import ServerCli


def test_copy_without_a_step_repeats_everything(cli: ServerCli, jobs: Jobs) -> None:
    fields = {"title": "Ticket 7", "correlation_id": "c", "ordering_key": "k", "type": "ticket"}
    original = jobs.play(**fields)
    sent = cli.json("event resend", original)
    assert jobs.claim_saved() == ([], [])
    assert jobs.claimed["event_id"] == sent["event_id"] != original
    assert jobs.claimed.items() >= (fields | {"payload": {"n": 1}}).items()
    assert jobs.claimed["producer"]["id"] == "opr_" + "0" * 32
    assert cli.list_audited() == ["payload.read", "event.send"]
    jobs.person.browser.get(f"/events/{sent['event_id']}")
    assert "Published by a command" in jobs.person.browser.page.text


def test_copy_keeps_the_work_before_the_step_but_not_its_cost(cli: ServerCli, jobs: Jobs) -> None:
    sent = cli.json("event resend --from-step draft", jobs.play())
    assert (sent["kept_steps"], sent["kept_answers"]) == (["read", "outline"], ["facts"])
    assert sent["warning"] is None
    assert jobs.claim()["steps"] == {"read": "read!", "outline": "outline!"}
    assert jobs.claimed["answers"]["facts"]["result"] == "facts?"
    assert (jobs.claimed["attempts"], "answer" in jobs.claimed) == (1, False)
    jobs.step("draft", result="Better", run={"cost_usd": 0.5})
    jobs.finish()
    shown = cli.json("event show", sent["event_id"])
    assert (shown["steps"]["draft"], shown["run"]["cost_usd"]) == ("Better", 0.5)
    cli.json("event resend --from-step outline", sent["event_id"])
    assert jobs.claim_saved() == (["read"], ["facts"])


@pytest.mark.parametrize("decision", ["accept", "edit", "decline"])
def test_nothing_is_kept_from_a_question_to_a_person(
    cli: ServerCli, jobs: Jobs, decision: str
) -> None:
    result = cli.run("event resend --from-step log", jobs.play(decision))
    assert "Kept 3 steps and 1 answer" in result.stdout
    assert "'review'" in result.stderr
    assert "a person" in result.stderr
    assert jobs.claim_saved() == (["read", "outline", "draft"], ["facts"])


@pytest.mark.parametrize("name", [None, "review"])
def test_approval_counts_even_if_a_later_question_replaced_it(
    cli: ServerCli, jobs: Jobs, name: str | None
) -> None:
    original = jobs.start()
    jobs.step("draft")
    jobs.ask_person(name)
    jobs.step("send")
    jobs.ask_agent(name)
    jobs.step("log")
    jobs.finish()
    assert "a person" in cli.json("event resend --from-step log", original)["warning"]
    assert jobs.claim_saved() == (["draft"], [])


@pytest.mark.parametrize("ending", ["expired", "erased", "unnamed"])
def test_nothing_is_kept_from_a_question_without_a_usable_answer(
    cli: ServerCli, jobs: Jobs, ending: str
) -> None:
    original = jobs.start()
    jobs.step("read")
    question = jobs.ask_agent(None if ending == "unnamed" else "facts", expires=ending == "expired")
    jobs.step("fallback", "draft")
    jobs.finish()
    if ending == "erased":
        erase(jobs.admin, {"event_id": question})
    assert cli.json("event resend --from-step draft", original)["warning"]
    assert jobs.claim_saved() == (["read"], [])


def test_question_inside_the_chosen_step_is_asked_again(cli: ServerCli, jobs: Jobs) -> None:
    original = jobs.start()
    jobs.ask_agent("outer", step="run")
    jobs.ask_agent("inner", step="tool:1")
    jobs.step("tool:2", "tool:1", "model:2", "run")
    jobs.finish()
    assert "inside" in cli.json("event resend --from-step tool:1", original)["warning"]
    assert jobs.claim_saved() == ([], ["outer"])
    jobs.ask_agent("outer")  # As for any event, this replaces the answer.
    jobs.finish()
    assert cli.json("event resend --from-step model:2", original)["warning"] is None
    assert jobs.claim_saved() == (["tool:2", "tool:1"], ["outer", "inner"])


def test_question_inside_a_nested_step_is_asked_again(cli: ServerCli, jobs: Jobs) -> None:
    original = jobs.start()
    jobs.ask_agent("facts", step="inner", enclosing_steps=["outer", "inner"])
    jobs.step("inner", "outer", "send")
    jobs.finish()
    assert cli.json("event show", original)["step_log"][0]["enclosing_steps"] == ["outer", "inner"]
    assert "inside" in cli.json("event resend --from-step outer", original)["warning"]
    assert jobs.claim_saved() == ([], [])
    cli.json("event resend --from-step send", original)
    assert jobs.claim()["answers"]["facts"]["enclosing_steps"] == ["outer", "inner"]


def test_refused_request_sends_nothing(cli: ServerCli, jobs: Jobs) -> None:
    original = jobs.play()
    error = cli.error("event resend --from-step", "dr\x1baft", original)
    assert error.startswith("Error: --from-step: ")
    assert "'read', 'outline', 'draft', 'send', 'log'" in error
    assert "\x1b" not in error
    assert "No event in this tenant" in cli.error("event resend evt_1")
    assert "is claimed" in cli.error("event resend", jobs.start())
    jobs.finish()
    assert "no steps" in cli.error("event resend --from-step a", jobs.claimed["event_id"])
    jobs.expire_payloads()
    assert "--keep-payload-seconds" in cli.error("event resend", original)
    assert (jobs.writer.claim(), cli.list_audited()) == ([], [])


def test_erasing_a_question_erases_its_answer_in_every_copy(cli: ServerCli, jobs: Jobs) -> None:
    event_id = jobs.play()
    for _ in range(2):
        event_id = cli.json("event resend --from-step draft", event_id)["event_id"]
        question = jobs.claim()["answers"]["facts"]
        jobs.step("draft")
        jobs.finish()
    erase(jobs.admin, question)
    answer = cli.json("event show", event_id)["answers"]["facts"]
    assert (answer["question"], answer["result"]) == (None, None)


def test_kept_work_counts_towards_the_limits(
    cli: ServerCli, jobs: Jobs, monkeypatch: pytest.MonkeyPatch
) -> None:
    original = jobs.start()
    jobs.ask_agent("facts")
    jobs.step("a", "b", result="'" * (MAX_STEP_BYTES // 2 - 1000))
    jobs.step("c")
    jobs.finish()
    for _ in range(2):
        cli.json("event resend --from-step c", original)
    (jobs.claimed,) = jobs.writer.claim(limit=2)  # Both do not fit into one response.
    large = {"name": "c", "result": "x" * 3000}
    assert try_settle(jobs.writer, jobs.claimed, "renew", step=large).status_code == 413
    monkeypatch.setattr(steps, "MAX_STEPS", 2)
    small = {"name": "c", "result": 1}
    assert try_settle(jobs.writer, jobs.claimed, "renew", step=small).status_code == 422
    monkeypatch.setattr("restante.lifecycle.MAX_ASKS", 1)
    question = build_ask(jobs.researcher, name="more")
    released = try_settle(jobs.writer, jobs.claimed, "release", ask=question)
    assert released.json["status"] == "quarantined"
