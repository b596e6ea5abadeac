"""A question with a name keeps its answer for all later claims of its event."""

from __future__ import annotations

import pytest

from restante.context import MAX_STEP_BYTES
from restante.permissions.scopes import TenantScope
from tests.blueprints.support.administration import administrator
from tests.blueprints.support.asks import QUESTION, WHY, ask, build_ask, redrive, start
from tests.blueprints.support.events import settle, settle_next, try_settle
from tests.blueprints.support.failed_calls import build_record
from tests.blueprints.support.problems import pointers
from tests.support.databases.markers import find_marker
from tests.support.world import verbs

pytestmark = [pytest.mark.quick, pytest.mark.usefixtures("database")]


@pytest.fixture
def admin(world):
    return administrator(world, "acme", "admin", *TenantScope)


def exchange(asker, event, recipient, result, **fields):
    """Ask, let the recipient answer, and return the asker's next claim."""
    ask(asker, event, recipient, **fields)
    settle_next(recipient, "ack", result=result)
    (again,) = asker.claim()
    return again


def read_results(event):
    return {name: answer["result"] for name, answer in event.get("answers", {}).items()}


def save(agent, event, name, result=1):
    return try_settle(agent, event, "renew", step={"name": name, "result": result})


def test_each_name_keeps_its_own_answer(alice, bob, ci):
    event = exchange(alice, start(ci, alice), bob, "yes", name="backup", recipients=["bob"])
    first = event["answer"]
    assert event["answers"] == {"backup": first | {"to": "bob"}}
    event = exchange(alice, event, bob, "no", name="backup ", step="tool")
    assert read_results(event) == {"backup": "yes", "backup ": "no"}
    assert (event["answers"]["backup "]["step"], event["answer"]["result"]) == ("tool", "no")
    assert event["saved_generation"] == 2
    assert "steps" not in event


def test_asking_under_a_name_again_replaces_its_answer(alice, bob, ci):
    event = exchange(alice, start(ci, alice), bob, 1, name="a")
    assert read_results(exchange(alice, event, bob, 2, name="a")) == {"a": 2}


def test_step_and_question_can_share_a_name(alice, bob, ci):
    save(alice, event := start(ci, alice), "a", "step")
    event = exchange(alice, event, bob, "answer", name="a")
    assert (event["steps"], read_results(event)) == ({"a": "step"}, {"a": "answer"})


def test_question_without_a_name_is_only_the_latest_answer(alice, bob, ci):
    event = exchange(alice, start(ci, alice), bob, 1, name="a")
    event = exchange(alice, event, bob, 2)
    assert (read_results(event), event["answer"]["result"]) == ({"a": 1}, 2)


@pytest.mark.parametrize("name", ["", "x" * 101, 1])
def test_invalid_name_returns_422(alice, bob, ci, name):
    response = try_settle(alice, start(ci, alice), "release", ask=build_ask(bob, name=name))
    assert pointers(response) == ["/ask/name"]


def test_first_equal_question_takes_the_answer_without_a_name(alice, bob, ci):
    event = exchange(alice, start(ci, alice), bob, "yes", payload={"a": 1, "b": 2})
    question_id = event["answer"]["event_id"]
    event = exchange(alice, event, bob, "facts", name="other")
    for _ in range(2):  # The first response is lost.
        assert ask(alice, event, bob, name="first", payload={"b": 2, "a": 1}) == question_id
    assert bob.claim() == []
    (event,) = alice.claim()
    event = exchange(alice, event, bob, "no", name="second", payload={"a": 1, "b": 2})
    assert read_results(event) == {"other": "facts", "first": "yes", "second": "no"}


@pytest.mark.parametrize("change", ["payload", "recipient"])
def test_different_question_does_not_take_the_answer_without_a_name(world, alice, bob, ci, change):
    event = exchange(alice, start(ci, alice), bob, "yes", payload={"a": 1})
    other = world.agent("acme", "carol", verbs("main")) if change == "recipient" else bob
    payload = {"a": True if change == "payload" else 1}
    event = exchange(alice, event, other, "no", name="a", payload=payload)
    assert read_results(event) == {"a": "no"}


def fail_question(alice, bob, event, name, reason="No."):
    question_id = ask(alice, event, bob, name=name)
    settle_next(bob, "reject", reason=reason)
    return question_id, alice.claim()[0]


@pytest.mark.parametrize("has_later_step", [False, True])
def test_redrive_marks_only_an_outcome_that_is_not_final(
    world, admin, alice, bob, ci, has_later_step
):
    _, event = fail_question(alice, bob, start(ci, alice), "first")
    _, event = fail_question(alice, bob, event, "second")
    if has_later_step:
        save(alice, event, "fallback")
    settle(alice, event, "reject")
    redrive(world, admin, event["event_id"])
    answers = alice.claim()[0]["answers"]
    assert [answer["redriven"] for answer in answers.values()] == [False, not has_later_step]


@pytest.mark.parametrize("state", ["quarantined", "claimed", "has a later step", "failed later"])
def test_redriven_question_replaces_only_an_outcome_that_nothing_depends_on(
    world, admin, alice, bob, ci, state
):
    question_id, event = fail_question(alice, bob, start(ci, alice), "a")
    if state == "has a later step":
        save(alice, event, "fallback")
    if state == "failed later":
        save(alice, event, **build_record(1))
    if state != "claimed":
        settle(alice, event, "reject")
    redrive(world, admin, question_id)
    settle_next(bob, "ack", result="late")
    if state == "claimed":
        settle(alice, event, "reject")
    redrive(world, admin, event["event_id"])
    is_final = state in ("claimed", "has a later step")
    assert read_results(alice.claim()[0]) == {"a": None if is_final else "late"}


def test_event_does_not_wait_again_for_a_final_outcome(world, admin, alice, bob, ci):
    question_id, event = fail_question(alice, bob, start(ci, alice), "a")
    save(alice, event, "fallback")
    settle(alice, event, "release")
    redrive(world, admin, question_id)
    assert alice.claim()[0]["answers"]["a"]["status"] == "quarantined"


@pytest.mark.parametrize(("reason", "cause"), [("No.", "rejected"), ("loop: Too deep.", "loop")])
def test_quarantined_answer_says_why(alice, bob, ci, reason, cause):
    _, event = fail_question(alice, bob, start(ci, alice), "a", reason)
    assert event["answers"]["a"]["quarantine_reason"] == cause


def test_erasing_a_question_erases_only_its_answer(world, admin, alice, bob, ci):
    event = exchange(alice, start(ci, alice), bob, "s3cret", name="a", payload={"x": "s3cret"})
    event = exchange(alice, event, bob, "kept", name="b")
    question_id = event["answers"]["a"]["event_id"]
    assert admin.post(f"admin/events/{question_id}/erase", WHY).status_code == 200
    (held,) = alice.get("A/inbox/claims").json["events"]
    assert [(a["question"], a["result"]) for a in held["answers"].values()] == [
        (None, None),
        (QUESTION, "kept"),
    ]
    assert find_marker(world.state.database, "s3cret") == set()


def test_question_counts_towards_the_size_limit_but_its_answer_is_never_refused(alice, bob, ci):
    event = start(ci, alice)
    assert save(alice, event, "large", "x" * (MAX_STEP_BYTES - 1002)).status_code == 200
    large = build_ask(bob, name="a", payload={"text": "x" * 1000})
    refused = try_settle(alice, event, "release", ask=large)
    assert (refused.status_code, refused.json["pointer"]) == (413, "/ask/payload")
    event = exchange(alice, event, bob, "y" * 100_000, name="a")
    assert read_results(event) == {"a": "y" * 100_000}
    assert save(alice, event, "small").status_code == 413


@pytest.mark.parametrize("has_twin", [False, True])
@pytest.mark.parametrize("names", [[], ["run", 'tool "é"']])
def test_answer_repeats_the_enclosing_steps(alice, bob, ci, names, has_twin):
    event = start(ci, alice)
    if has_twin:
        ask(alice, exchange(alice, event, bob, 1), bob, name="a", enclosing_steps=names)
        (event,) = alice.claim()
    else:
        event = exchange(alice, event, bob, 1, name="a", enclosing_steps=names)
    assert event["answers"]["a"]["enclosing_steps"] == names
    assert "enclosing_steps" not in exchange(alice, event, bob, 2, name="a")["answers"]["a"]


@pytest.mark.parametrize(
    ("names", "suffix"), [("a", ""), ([""], "/0"), (["a", "x" * 101], "/1"), (["a"] * 101, "")]
)
def test_invalid_enclosing_steps_return_422(alice, bob, ci, names, suffix):
    question = build_ask(bob, name="a", enclosing_steps=names)
    response = try_settle(alice, start(ci, alice), "release", ask=question)
    assert pointers(response) == [f"/ask/enclosing_steps{suffix}"]


@pytest.mark.parametrize("has_twin", [False, True])
def test_enclosing_steps_count_towards_the_size_limit(alice, bob, ci, has_twin):
    event, names = start(ci, alice), ["x" * 100] * 100
    if has_twin:
        ask(alice, exchange(alice, event, bob, 1), bob, name="a", enclosing_steps=names)
        (event,) = alice.claim()
    else:
        event = exchange(alice, event, bob, 1, name="a", enclosing_steps=names)
    assert save(alice, event, "large", "x" * (MAX_STEP_BYTES - 10_000)).status_code == 413
    assert save(alice, event, "large", "x" * (MAX_STEP_BYTES - 12_000)).status_code == 200
    question = build_ask(bob, name="b", enclosing_steps=names)
    assert try_settle(alice, event, "release", ask=question).status_code == 413
