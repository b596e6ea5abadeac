"""Replay combinations that a short random search may miss. The model has the expected results."""

from __future__ import annotations

import pytest

from tests.simulations.model.machine import replay
from tests.simulations.model.messages import FAILURE_RECORD, Claim, Message, Resume, Settle, Work
from tests.support.databases.per_worker import TestDatabase

pytestmark = pytest.mark.quick

HEAD_IS_AMENDED = [
    ("set_on_quarantine", "hold"),
    ("publish", "cy", Message("e1", key="k"), Message("e2", key="k")),
    ("claim", "ann", Claim()),
    ("settle", "ann", Settle("reject", "e1@ann")),
    ("amend", "e1@ann", "safe", "copy"),
]
TASK_HAS_A_SECOND_MESSAGE = [
    ("send_message", "ann", "t1", "m1"),
    ("send_message", "ann", "t1", "m2"),
    ("claim", "ann", Claim()),
]
EXPIRY_IS_DUE = [
    ("publish", "cy", Message("e1", key="k", supersedes="s", expires_in=500, report=("expired",))),
    ("publish", "cy", Message("e2", key="k", delay=500, expires_in=500, report=("expired",))),
    ("pass_time", 2000),
]
SLEEP = [("pass_time", 1000), ("run_timers", "ann")]
RESUMABLE_LAPSE = [("claim", "ann", Claim(id="c", resumable=True)), *SLEEP]
PLAIN_LAPSE = [("claim", "ann", Claim(id="c")), *SLEEP]
LAST_ATTEMPT_LAPSES = [("claim", "ann", Claim()), *SLEEP, *RESUMABLE_LAPSE]
DAY_PASSES = [("pass_time", 87_000), ("report_overdue",)]
ONE_ATTEMPT = ("publish", "cy", Message("e1", max_attempts=1, report=("quarantined",)))
ONE_CANDIDATE = ("assign", "cy", Work("a1", ("ann",), report=("unroutable", "completed")))
ASKS = [
    ("publish", "cy", Message("e1", expires_in=500)),
    ("claim", "ann", Claim()),
    ("ask_and_wait", "e1@ann", 1, Message("q1")),
]

TIMER_IS_LATE = [("publish", "cy", Message("due", key="k", delay=500)), ("pass_time", 1000)]

SEQUENCES = {
    "publish_stays_behind_a_due_event": [
        *TIMER_IS_LATE,
        ("publish", "cy", Message("e1", key="l"), Message("e2", key="k"), Message("e3")),
        ("claim", "ann", Claim(limit=20)),
    ],
    "question_stays_behind_a_due_event": [
        ("publish", "cy", Message("e1")),
        ("claim", "ann", Claim(lease=1500)),
        *TIMER_IS_LATE,
        ("ask_and_wait", "e1@ann", 1, Message("q1", key="k")),
    ],
    "amended_copy_stays_behind_a_due_event": [
        ("publish", "cy", Message("e1", key="k")),
        ("claim", "ann", Claim()),
        ("settle", "ann", Settle("reject", "e1@ann")),
        *TIMER_IS_LATE,
        ("amend", "e1@ann", "force", "copy"),
    ],
    "steps_outlast_a_lapse_and_a_redrive_but_not_an_amendment": [
        ("publish", "cy", Message("e1")),
        ("claim", "ann", Claim()),
        ("settle", "ann", Settle("renew", "e1@ann", step="a")),
        *SLEEP,
        ("settle", "ann", Settle("renew", "e1@ann", step="b")),
        ("claim", "ann", Claim()),
        ("settle", "ann", Settle("renew", "e1@ann", 2, step="a")),
        ("settle", "ann", Settle("reject", "e1@ann", 2)),
        ("redrive", "e1@ann", "safe"),
        ("claim", "ann", Claim()),
        ("settle", "ann", Settle("reject", "e1@ann", 3)),
        ("amend", "e1@ann", "safe", "copy"),
        ("claim", "ann", Claim()),
    ],
    "step_forgives_a_lapse_whose_holder_comes_back": [
        ("publish", "cy", Message("e1")),
        *RESUMABLE_LAPSE,
        ("claim", "ann", Claim()),
        ("settle", "ann", Settle("renew", "e1@ann", 2, step="a")),
        ("resume", "ann", Resume("c", {"e1@ann": 1})),
        ("wear_out", "e1@ann"),
        ("settle", "ann", Settle("fail", "e1@ann", 2)),
        ("claim", "ann", Claim()),
        ("settle", "ann", Settle("renew", "e1@ann", 3, step="b")),
        ("settle", "ann", Settle("fail", "e1@ann", 3)),
    ],
    "failure_record_does_not_forgive_a_lapse": [
        ("publish", "cy", Message("e1")),
        *RESUMABLE_LAPSE,
        ("claim", "ann", Claim()),
        ("settle", "ann", Settle("renew", "e1@ann", 2, step=f"{FAILURE_RECORD}1")),
        ("settle", "ann", Settle("renew", "e1@ann", 2, 500, step=f"{FAILURE_RECORD}1")),
        ("resume", "ann", Resume("c", {"e1@ann": 1})),
        ("settle", "ann", Settle("fail", "e1@ann", 2)),
        ("claim", "ann", Claim()),
        ("settle", "ann", Settle("renew", "e1@ann", 3, step="a")),
        ("settle", "ann", Settle("renew", "e1@ann", 3, step=f"{FAILURE_RECORD}2")),
    ],
    "named_question_takes_an_answer_that_a_later_step_makes_final": [
        *ASKS,
        ("claim", "ann", Claim()),
        ("settle", "ann", Settle("reject", "q1@ann")),
        ("claim", "ann", Claim()),
        ("ask_and_wait", "e1@ann", 2, Message("q1"), "a"),
        ("claim", "ann", Claim()),
        ("settle", "ann", Settle("renew", "e1@ann", 3, step="a"), Settle("ack", "q1@ann")),
        ("settle", "ann", Settle("release", "e1@ann", 3)),
        ("redrive", "q1@ann", "safe"),
        ("claim", "ann", Claim(limit=2)),
    ],
    "last_attempts_after_a_lapse_run_apart": [
        ("publish", "cy", *[Message(f"e{n}", max_attempts=2) for n in range(3)]),
        ("claim", "ann", Claim(limit=3)),
        *SLEEP,
        ("publish", "cy", Message("e3")),
        ("claim", "ann", Claim(limit=2)),
        ("claim", "ann", Claim()),
        ("explain", "ann"),
        ("settle", "ann", Settle("ack", "e0@ann", 2)),
        ("claim", "ann", Claim(limit=2)),
    ],
    "question_expires_with_its_asker": [*ASKS, *SLEEP],
    "answer_follows_a_question_out_of_quarantine": [
        *ASKS,
        ("claim", "ann", Claim()),
        ("settle", "ann", Settle("reject", "q1@ann")),
        ("cancel", "q1@ann"),
        ("claim", "ann", Claim()),
    ],
    "failures_after_takeovers_use_all_attempts": [
        ("publish", "cy", Message("e1", report=("quarantined",))),
        *RESUMABLE_LAPSE,
        ("claim", "ann", Claim(id="d", resumable=True)),
        ("resume", "ann", Resume("c", {"e1@ann": 1}, running=("e1@ann",))),
        *SLEEP,
        ("claim", "ann", Claim()),
        *[("resume", "ann", Resume(claim_id, {}, failed=("e1@ann",))) for claim_id in "cd"],
        ("claim", "ann", Claim()),
    ],
    "returned_attempts_have_a_limit": [
        ONE_ATTEMPT,
        *[
            call
            for name in "cde"
            for call in (
                ("claim", "ann", Claim(id=name)),
                *SLEEP,
                ("resume", "ann", Resume(name, {})),
            )
        ],
    ],
    "assignment_waits_for_its_only_candidate": [
        ONE_CANDIDATE,
        *LAST_ATTEMPT_LAPSES,
        ("resume", "ann", Resume("c", {"a1@ann": 2})),
        ("settle", "ann", Settle("ack", "a1@ann", 3)),
    ],
    "assignment_moves_on_from_a_sleeping_candidate": [
        ("assign", "cy", Work("a1")),
        *LAST_ATTEMPT_LAPSES,
        ("resume", "ann", Resume("c", {"a1@ann": 2})),
    ],
    "assignment_waits_only_until_its_deadline": [
        ("assign", "cy", Work("a1", ("ann",), deadline=2500, report=("expired",))),
        *LAST_ATTEMPT_LAPSES,
        *[("report_overdue",), ("pass_time", 1000)] * 2,
    ],
    "resumption_keeps_the_report_of_an_ended_assignment": [
        ONE_CANDIDATE,
        *LAST_ATTEMPT_LAPSES,
        *DAY_PASSES,
        ("resume", "ann", Resume("c", {"a1@ann": 2})),
        ("settle", "ann", Settle("fail", "a1@ann", 3)),
    ],
    "resumption_keeps_the_report_of_an_earlier_quarantine": [
        ONE_ATTEMPT,
        ("claim", "ann", Claim()),
        ("settle", "ann", Settle("reject", "e1@ann")),
        ("redrive", "e1@ann", "safe"),
        *PLAIN_LAPSE,
        ("resume", "ann", Resume("c", {"e1@ann": 2})),
    ],
    "resumption_fills_max_in_flight_in_claim_order": [
        ("publish", "cy", Message("e1"), Message("e2", priority=9)),
        ("claim", "ann", Claim(limit=2, id="c")),
        ("set_limit", "ann", "max_in_flight", 1),
        *SLEEP,
        ("resume", "ann", Resume("c", {"e1@ann": 1, "e2@ann": 1})),
    ],
    "resumed_leases_count_towards_max_in_flight": [
        ("set_limit", "ann", "max_in_flight", 8),
        ("publish", "cy", *[Message(f"e{n}", max_attempts=1) for n in range(10)]),
        ("claim", "ann", Claim(limit=8, id="c")),
        *SLEEP,
        ("claim", "ann", Claim()),
        ("resume", "ann", Resume("c", {f"e{n}@ann": 1 for n in range(8)})),
        ("claim", "ann", Claim()),
    ],
    "task_survives_a_sleep_of_less_than_a_day": [
        *TASK_HAS_A_SECOND_MESSAGE,
        *SLEEP,
        *RESUMABLE_LAPSE,
        ("resume", "ann", Resume("c", {"m1@ann": 2})),
        *SLEEP,
        *DAY_PASSES,
        ("resume", "ann", Resume("c", {"m1@ann": 3})),
    ],
    "removal_reports_a_held_back_quarantine": [
        ONE_ATTEMPT,
        *RESUMABLE_LAPSE,
        ("remove_agent", "ann"),
        ("run_jobs",),
    ],
    "restart_reports_a_lapse_that_no_timer_has_seen": [
        ONE_ATTEMPT,
        ("claim", "ann", Claim(resumable=True)),
        ("pass_time", 1000),
        ("restart_worker", "ann"),
    ],
    "restore_prevents_a_resumption": [
        ONE_ATTEMPT,
        *RESUMABLE_LAPSE,
        ("restore",),
        ("resume", "ann", Resume("c", {"e1@ann": 1})),
    ],
    "claim_skips_the_task_that_its_ack_ends": [
        *TASK_HAS_A_SECOND_MESSAGE,
        ("claim", "ann", Claim(), Settle("ack", "m1@ann")),
    ],
    "claim_skips_the_task_that_its_timers_end": [
        *TASK_HAS_A_SECOND_MESSAGE,
        *[("pass_time", 1000), ("claim", "ann", Claim())] * 2,
    ],
    "removal_cancels_a_task": [*TASK_HAS_A_SECOND_MESSAGE, ("remove_agent", "ann"), ("run_jobs",)],
    "commit_completes_a_task_with_two_messages": [
        ("send_message", "ann", "t1", "m1"),
        ("send_message", "ann", "t1", "m2"),
        ("commit", "ann", 2),
    ],
    "amended_head_can_be_amended_again": [
        *HEAD_IS_AMENDED,
        ("claim", "ann", Claim()),
        ("settle", "ann", Settle("reject", "copy@ann")),
        ("amend", "copy@ann", "safe", "second"),
        ("claim", "ann", Claim()),
    ],
    "amended_head_is_redriven_after_it_lost_its_key": [
        *HEAD_IS_AMENDED,
        ("set_on_quarantine", "skip"),
        ("claim", "ann", Claim()),
        ("settle", "ann", Settle("reject", "copy@ann")),
        ("redrive", "copy@ann", "safe"),
    ],
    "erasing_an_amended_head_keeps_its_key": [
        *HEAD_IS_AMENDED,
        ("erase", "copy@ann"),
        ("publish", "cy", Message("e3", key="k")),
        ("claim", "ann", Claim(limit=2)),
    ],
    "erasure_includes_an_amended_report": [
        ("publish", "cy", Message("e1", report=("cancelled",))),
        ("cancel", "e1@ann"),
        ("claim", "cy", Claim()),
        ("settle", "cy", Settle("reject", "cancelled(e1@ann)@cy")),
        ("amend", "cancelled(e1@ann)@cy", "safe", "copy"),
        ("erase", "e1@ann"),
    ],
    "superseded_event_is_not_retried": [
        ("publish", "cy", Message("e1", supersedes="s", report=("cancelled",))),
        ("claim", "ann", Claim()),
        ("publish", "cy", Message("e2", supersedes="s")),
        ("settle", "ann", Settle("fail", "e1@ann")),
    ],
    "expired_event_is_not_cancelled_or_superseded": [
        *EXPIRY_IS_DUE,
        ("cancel", "e1@ann"),
        ("cancel", "e2@ann"),
        ("publish", "cy", Message("e3", supersedes="s")),
        ("run_timers", "ann"),
    ],
    "memory_deletion_respects_max_pending": [
        ("write_memory", "ann", "service", "put", "a", 1, None),
        ("write_memory", "ann", "service", "put", "b", 1, None),
        ("set_limit", "ann", "max_pending", 3),
        ("write_memory", "ann", "service", "delete", "a", 0, None),
        ("write_memory", "ann", "service", "delete", "b", 0, None),
    ],
    "expired_event_stays_expired_when_erased": [
        *EXPIRY_IS_DUE,
        ("erase", "e1@ann"),
        ("erase", "e2@ann"),
        ("read", "ann"),
    ],
    "removal_cancels_a_task_that_waits_for_input": [
        ("send_message", "ann", "t1", "m1"),
        ("claim", "ann", Claim()),
        ("settle", "ann", Settle("ask", "m1@ann")),
        ("remove_agent", "ann"),
        ("run_jobs",),
    ],
    "removal_does_not_reroute_a_cancelled_assignment": [
        ("assign", "cy", Work("a1")),
        ("claim", "ann", Claim()),
        ("cancel_assignment", "a1"),
        ("remove_agent", "ann"),
        ("run_jobs",),
    ],
}


@pytest.mark.parametrize("name", SEQUENCES)
def test_sequence_matches_reference_model(database: TestDatabase, name: str) -> None:
    replay(database, SEQUENCES[name])
