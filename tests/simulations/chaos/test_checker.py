"""Test the chaos checker with one valid history and one invalid history per rule."""

from __future__ import annotations

import importlib
from collections.abc import Callable
from dataclasses import replace
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest

from tests.simulations.chaos.broken.sitecustomize import BROKEN
from tests.simulations.chaos.checker import RULES, violations
from tests.simulations.chaos.claims import SECOND, count_resumptions
from tests.simulations.chaos.database_state import DatabaseState, Row
from tests.simulations.chaos.history import Call, Journal, Outcome, calls, read_lines


def call(verb: str, at: float, status: int, asked: dict[str, Any], told: dict[str, Any]) -> Call:
    """Build a call sent at `at` seconds and answered 0.1 s later, or never for status 0."""
    sent = int(at * SECOND)
    answered = sent + SECOND // 10 if status else None
    return Call(
        client="c",
        verb=verb,
        asked=asked,
        sent_at=sent,
        status=status,
        told=told,
        answered_at=answered,
    )


def publish(at: float, number: int, *, status: int = 201, **options: Any) -> Call:
    """Build a publish of event `e<number>` to inbox `a` with ordering key `k`."""
    item = {"name": f"n{number}", "recipients": ["a"], "ordering_key": "k", **options}
    event = {"event_id": f"e{number}", "recipient_id": "a", "sequence_number": number}
    told = {"events": [event]} if status == 201 else {}
    return call("publish", at, status, {"key": f"call-{number}", "items": [item]}, told)


def claim(at: float, number: int, generation: int = 1, *, fence: int, attempts: int = 1) -> Call:
    """A lease of one second."""
    event = {
        "event_id": f"e{number}",
        "generation": generation,
        "fence": fence,
        "attempts": attempts,
        "max_attempts": 2,
        "remaining_ms": 950,
    }
    asked = {"claim_id": f"claim-{number}-{generation}", "lease_seconds": 1}
    return call("claim", at, 200, asked, {"events": [event]})


def resume(at: float, number: int, generation: int, **lease: int) -> Call:
    """Resume the first claim of event `e<number>`, and get this generation."""
    made, held = claim(at, number, generation, **lease), {"event_id": f"e{number}", "generation": 1}
    asked = made.asked | {"claim_id": f"claim-{number}-1", "held": [held]}
    return replace(made, verb="resume", asked=asked)


def ack(at: float, number: int, generation: int = 1, *, status: int = 200) -> Call:
    return call("ack", at, status, {"event_id": f"e{number}", "generation": generation}, {})


def fail(at: float, number: int, generation: int) -> Call:
    """Report an error after the lease has ended."""
    asked = {"event_id": f"e{number}", "generation": generation, "error": {}}
    return call("release", at, 409, asked, {})


def turn(at: float, number: int, *, status: int, revision: int = 1) -> Call:
    """Acknowledge event `e<number>` and publish the reply `n<number + 2>`."""
    reply = publish(at, number + 2)
    asked = {
        "agent_id": "a",
        "ack": {"event_id": f"e{number}", "generation": 1},
        "publish": reply.asked | {"key": f"n{number + 2}"},
    }
    told = {"publish": reply.told["events"], "memory": [{"memory_revision": revision}]}
    return call("turn", at, status, asked, told if status == 200 else {})


def read(at: float, after: int, up_to: int, numbers: list[int]) -> Call:
    return call("read", at, 200, {"after": after}, {"next_cursor": up_to, "numbers": numbers})


def delivery(at: float, *, status: int = 200, webhook_id: str = "e2") -> Call:
    asked = {"event_id": "e2", "generation": 1, "webhook_id": webhook_id, "url": "u"}
    return call("delivery", at, status, asked, {})


def end_webhook(at: float, **generations: int) -> Call:
    return call("end_webhook", at, 0, {"url": "u", "generations": generations}, {})


def publish_together(*numbers: int) -> Call:
    parts = [publish(0, number) for number in numbers]
    asked = {"key": "together", "items": [part.asked["items"][0] for part in parts]}
    return call("publish", 0, 201, asked, {"events": [part.told["events"][0] for part in parts]})


def row(number: int, **members: Any) -> Row:
    right: dict[str, Any] = {
        "event_id": f"e{number}",
        "recipient_id": "a",
        "name": f"n{number}",
        "status": "completed",
        "sequence": number,
        "generation": 1,
        "attempts": 1,
        "max_attempts": 2,
        "key": "k",
        "ordering_sequence": number,
    }
    return Row(**(right | members))


HISTORY = {
    "p1": publish(0, 1),
    "p1 again": publish(0.5, 1),
    "p2": publish(1, 2),
    "c1": claim(2, 1, fence=1),
    "a1": ack(2.5, 1),
    "a1 late": ack(9, 1),
    "c2": claim(3, 2, fence=2),
    "a2 stale": ack(3.2, 2, 7, status=409),
    "a2": ack(3.5, 2),
    "r": read(5, 0, 2, [1, 2]),
}
ROWS = {1: row(1), 2: row(2)}


def broken(
    history: dict[str, Call | None],
    rows: dict[int, Row | None],
    head: int = 2,
    heads: tuple[int, ...] = (),
    wrong_entries: tuple[str, ...] = (),
) -> set[str]:
    """The rules that find something once these calls and rows are exchanged, added or taken away."""
    made = [c for c in (HISTORY | history).values() if c is not None]
    there = [r for r in (ROWS | rows).values() if r is not None]
    waiting = [r.sequence for r in there if r.status == "pending" and r.key and r.sequence]
    key_heads = frozenset(("a", number) for number in (heads or waiting[:1]))
    found = violations(
        sorted(made, key=lambda c: c.sent_at),
        DatabaseState(there, {"a": head}, key_heads, wrong_entries),
    )
    return {violation.rule for violation in found}


def test_valid_history_has_no_violations() -> None:
    assert broken({}, {}) == set()


def test_ambiguous_call_may_or_may_not_have_taken_effect() -> None:
    lost = publish(6, 3, status=0)
    assert broken({"p3": lost}, {}) == set()
    assert broken({"p3": lost}, {3: row(3, status="pending", generation=0, attempts=0)}, 3) == set()
    assert broken({"a2": replace(HISTORY["a2"], status=503, told={})}, {}) == set()


def check_question(claimed_at: float = 7, name: str | None = None, **answer: str) -> set[str]:
    """Let `e2` ask `e3`, which is acknowledged at 6 s, and claim `e2` again with this answer."""
    asked = {
        "event_id": "e2",
        "generation": 1,
        "ask": {"correlation_id": "n3", "recipients": ["a"], "name": name},
    }
    again = claim(claimed_at, 2, 2, fence=3)
    again.told["events"][0]["answer"] = answer
    history: dict[str, Call | None] = {
        "a2": call("release", 3.5, 200, asked, {"question_id": "e3"}),
        "c3": claim(5.5, 3, fence=1),
        "a3": ack(6, 3),
        "c2 again": again,
        "a2 again": ack(claimed_at + 0.5, 2, 2),
    }
    return broken(history, {2: row(2, generation=2), 3: row(3, key=None)}, 3)


def test_claim_after_a_question_needs_its_true_answer() -> None:
    assert check_question(event_id="e3", status="completed") == set()
    assert check_question(4, event_id="e3", status="completed") == {"answers_match_questions"}
    assert check_question(event_id="e3", status="expired") == {"answers_match_questions"}
    assert check_question(event_id="e1", status="completed") == {"answers_match_questions"}


def check_steps(returned: dict[str, str], *, at: float = 3.3, status: int = 200) -> set[str]:
    """Let `e2` save the step `a` twice and lose its lease, and claim it again with these steps."""
    step = {"event_id": "e2", "generation": 1, "name": "a"}
    again = claim(7, 2, 2, fence=3, attempts=2)
    again.told["events"][0]["steps"] = returned
    history: dict[str, Call | None] = {
        "s1": call("step", at, status, step | {"result": "first"}, {}),
        "s2": call("step", at + 0.2, status, step | {"result": "second"}, {}),
        "c2 again": again,
        "a2": ack(7.5, 2, 2),
    }
    return broken(history, {2: row(2, generation=2, attempts=2)})


def test_claim_needs_the_first_result_of_each_saved_step() -> None:
    assert check_steps({"a": "first"}) == set()
    assert check_steps({}, status=0) == check_steps({"a": "second"}, status=0) == set()
    assert check_steps({"a": "second"}) == {"steps_kept"}
    assert check_steps({"a": "first"}, status=409) == {"steps_kept"}


def check_forgiveness(attempts: int) -> set[str]:
    """Let `e2` lose two leases, of which the second saves a step, and claim it a third time."""
    step = {"event_id": "e2", "generation": 2, "name": "a", "result": "first"}
    third = claim(9, 2, 3, fence=4, attempts=attempts)
    third.told["events"][0] |= {"steps": {"a": "first"}, "max_attempts": 5}
    history: dict[str, Call | None] = {
        "c2 again": claim(7, 2, 2, fence=3, attempts=2),
        "s1": call("step", 7.3, 200, step, {}),
        "c2 third": third,
        "a2": ack(9.5, 2, 3),
    }
    return broken(history, {2: row(2, generation=3, attempts=2)})


def test_step_forgives_only_earlier_attempts() -> None:
    assert check_forgiveness(2) == set()


WRONG: dict[str, Callable[[], set[str]]] = {
    "progress_forgives": lambda: check_forgiveness(3),
    "named_answers_kept": lambda: check_question(name="x", event_id="e3", status="completed"),
    "steps_kept": lambda: check_steps({}),
    "steps_saved_under_fence": lambda: check_steps({"a": "first"}, at=5),
    "answers_match_questions": check_question,
    "nothing_lost": lambda: broken({}, {2: None}, 1),
    "entries_match_rows": lambda: broken({}, {}, wrong_entries=("An entry is missing.",)),
    "publish_atomic": lambda: broken({"p2": None}, {}),
    "publish_idempotent": lambda: broken({}, {3: row(3, name="n1", key=None, status="pending")}, 3),
    "no_sequence_gaps": lambda: broken({}, {}, 3),
    "commit_order": lambda: broken(
        {"p1": publish(2, 1), "p1 again": None, "p2": publish(0, 2)}, {}
    ),
    "request_order": lambda: broken({"p1": publish_together(2, 1)}, {}),
    "holder_not_refused": lambda: broken(
        {"a1 late": replace(ack(9, 1, status=409), told={"type": "/problems/stale-claim"})}, {}
    ),
    "webhooks_delivered": lambda: broken({"c2": delivery(3), "a2": delivery(4)}, {}),
    "ended_webhooks_silent": lambda: broken({"c2": end_webhook(3), "a2": delivery(4)}, {}),
    "nothing_skipped": lambda: broken({"r": read(5, 0, 2, [2])}, {}),
    "no_stale_settle": lambda: broken({"a2 stale": ack(3.2, 2, 7)}, {}),
    "one_lease_holder": lambda: broken({"c2 twice": claim(3.1, 2, 2, fence=3)}, {}),
    "keys_in_order": lambda: broken({}, {1: row(1, ordering_sequence=2)}),
    "generations_unique": lambda: broken(
        {"c2 again": replace(HISTORY["c2"], asked={"claim_id": "other", "lease_seconds": 1})}, {}
    ),
    "resumed_by_last_holder": lambda: broken(
        {"other": claim(5, 2, 2, fence=3), "resume": resume(7, 2, 3, fence=4)}, {}
    ),
    "one_head_per_key": lambda: broken({}, {}, heads=(2,)),
    "superseded_not_started": lambda: broken(
        {
            "p1": publish(0, 1, supersedes_key="s"),
            "p1 again": None,
            "p2": publish(1, 2, supersedes_key="s"),
        },
        {},
    ),
    "no_unrequested_changes": lambda: broken({"a2": None}, {2: row(2, status="cancelled")}),
    "reported_once": lambda: broken({}, {3: row(3, key=None, report_of="e1")}, 3),
    "turns_atomic": lambda: broken({"a2": turn(3.5, 2, status=0)}, {}),
    "requests_valid": lambda: broken({"p3": publish(6, 3, status=422)}, {}),
    "within_attempts": lambda: broken({}, {2: row(2, status="pending", attempts=2)}),
    "failed_runs_counted": lambda: broken(
        {"a2": None, "c2 again": claim(6, 2, 2, fence=3), "f1": fail(7, 2, 1), "f2": fail(9, 2, 2)},
        {2: row(2, status="quarantined", generation=2, max_attempts=1)},
    ),
    "no_server_errors": lambda: broken({"r": call("read", 5, 500, {"after": 0}, {})}, {}),
}


def test_every_rule_has_an_invalid_history() -> None:
    assert WRONG.keys() == RULES.keys()


@pytest.mark.parametrize("rule", WRONG)
def test_invalid_history_violates_its_rule(rule: str) -> None:
    assert rule in WRONG[rule]()


def test_rules_detect_additional_violations() -> None:
    other = publish(0.5, 1)
    other.told["events"][0]["event_id"] = "e9"
    assert {"publish_idempotent", "nothing_lost"} <= broken({"p1 again": other}, {})
    assert "no_stale_settle" in broken({"a2": ack(4.9, 2)}, {})  # its lease was over
    assert "no_stale_settle" in broken({"a2": None}, {})  # completed, and nobody acked
    assert "no_stale_settle" in broken({}, {2: row(2, status="pending", generation=2)})
    assert "keys_in_order" in broken({"c2": claim(3, 2, fence=1)}, {})  # the fence stood still
    assert "keys_in_order" in broken({"c2": claim(2.2, 2, fence=2)}, {})  # before e1 was acked
    assert "within_attempts" in broken({"c2": claim(3, 2, fence=2, attempts=3)}, {})
    assert "nothing_lost" in broken({}, {2: row(2, name="n7")})


def test_events_of_one_key_with_the_same_fence_are_found() -> None:
    """Simultaneous claims have no order, so the rule that fences rise cannot see this."""
    found = broken(
        {"c2": claim(2, 2, fence=1), "a1": None, "a1 late": None}, {1: row(1, status="quarantined")}
    )
    assert "keys_in_order" in found


def test_turns_are_checked_as_an_ack_and_a_publish() -> None:
    replies: dict[int, Row | None] = {
        number: row(number, key=None, status="pending", generation=0, attempts=0)
        for number in (3, 4)
    }
    turns: dict[str, Call | None] = {
        "a1": turn(2.5, 1, status=200),
        "a2": turn(3.5, 2, status=200, revision=2),
    }
    assert broken(turns, replies, 4) == set()
    assert broken(turns | {"a2": turn(3.5, 2, status=200)}, replies, 4) == {"turns_atomic"}
    assert "nothing_lost" in broken(turns, {3: replies[3]}, 3)
    assert "publish_atomic" in broken(turns | {"a2": turn(3.5, 2, status=409)}, replies, 4)


def test_acks_of_a_batch_are_checked_one_by_one() -> None:
    acks = [{"event_id": "e2", "generation": 7}]
    stale = {"results": [{"event_id": "e2", "problem": {"status": 409}}]}
    assert broken({"a2 stale": call("settle", 3.2, 200, {"ack": acks}, stale)}, {}) == set()
    accepted = call("settle", 3.2, 200, {"ack": acks}, {"results": [{"event_id": "e2"}]})
    assert "no_stale_settle" in broken({"a2 stale": accepted}, {})


def test_resumption_may_skip_a_generation_but_no_fence_or_attempt() -> None:
    lost = replace(resume(5, 2, 2, fence=3), status=0, told={}, answered_at=None)

    def check(resumed: Call) -> set[str]:
        history = {"lost": lost, "resume": resumed, "a2": ack(7.5, 2, 3)}
        return broken({**history}, {2: row(2, generation=3)})

    assert check(valid := resume(7, 2, 3, fence=4)) == set()
    assert +count_resumptions([lost, valid]) == {"resumed": 1, "resumed after a lost response": 1}
    assert check(resume(7, 2, 3, fence=5)) == {"resumed_by_last_holder"}
    assert check(resume(7, 2, 3, fence=4, attempts=2)) == {"resumed_by_last_holder"}


def test_only_an_accepted_delivery_completes_an_event() -> None:
    def check(sent: Call, status: str = "completed") -> set[str]:
        return broken({"c2": end_webhook(3, e2=1), "a2": sent}, {2: row(2, status=status)})

    assert check(delivery(4)) == set()
    assert check(delivery(4, status=429)) == check(delivery(4, status=0)) == {"no_stale_settle"}
    assert check(delivery(4, webhook_id="other")) == {"webhooks_delivered"}
    assert check(delivery(4, status=0), "quarantined") == {"webhooks_delivered"}


def test_ineffective_cancel_is_a_violation() -> None:
    cancel = call("cancel", 1.5, 200, {"event_id": "e2"}, {})
    assert broken({"cancel": cancel}, {}) == {"no_unrequested_changes"}


def test_truncated_journal_is_readable(tmp_path: Path) -> None:
    journal = Journal(tmp_path / "c.jsonl")
    journal.write(call="1", client="c", verb="ack", asked={"event_id": "e1", "generation": 1})
    journal.write(call="2", client="c", verb="ack", asked={"event_id": "e2", "generation": 1})
    journal.write(call="1", status=409, told={"reason": "reclaimed"})
    with (tmp_path / "c.jsonl").open("a") as file:
        file.write('{"call":"2","status":200,"to')
    one, two = calls(read_lines(tmp_path / "c.jsonl"))
    assert (one.outcome, one.told["reason"]) == (Outcome.REJECTED, "reclaimed")
    assert (two.outcome, two.answered_at) == (Outcome.AMBIGUOUS, None)


@pytest.mark.parametrize("name", BROKEN)
def test_broken_build_patches_an_existing_name(name: str) -> None:
    """After a rename, a broken build could otherwise patch nothing and behave correctly."""
    module, patch = BROKEN[name]
    original = vars(importlib.import_module(module))
    # Subclasses take the patched methods, so that the real classes stay intact.
    classes = {k: type(k, (original[k],), {}) for k in {"LostCommitCheck"} & {*original}}
    members = {k: set(vars(v)) for k, v in classes.items()}
    patched = SimpleNamespace(**original | classes)
    patch(patched)
    functions = [k for k, v in vars(patched).items() if k not in classes and original[k] is not v]
    methods = [(k, m) for k, v in classes.items() for m in set(vars(v)) - members[k]]
    assert len(functions) + len(methods) == 1
    assert all(hasattr(original[owner], method) for owner, method in methods)
