"""Check that docs/reference/event-statuses.md, the CHECK constraints and the lifecycle agree."""

from __future__ import annotations

import re

from sqlalchemy import CheckConstraint, Table

from restante.lifecycle import (
    FINAL_STATES,
    FINAL_STATUSES,
    STATUS_BY_STATE,
    State,
    Status,
)
from restante.models.inbox import ArchivedEvent, InboxEvent, ScheduledEvent
from tests.docs import state_diagram
from tests.restante.event_states import STATUS_CHANGES
from tests.support.paths import ROOT

PAGE = ROOT / "docs/reference/event-statuses.md"


def test_documented_transitions_match_code() -> None:
    rows = re.findall(r"^\| `(\w+)` \| (`.+?) \| (`.+?) \|", PAGE.read_text(), re.MULTILINE)
    documented = {
        (source, trigger, target)
        for trigger, sources, targets in rows
        for source in re.findall(r"\w+", sources)
        for target in re.findall(r"\w+", targets)
    }
    assert documented == STATUS_CHANGES


def test_diagram_matches_code() -> None:
    hint = "Run `python -m tests.docs.state_diagram`."
    assert state_diagram.IMAGE.read_text() == state_diagram.draw(), hint


def test_documented_statuses_say_which_are_final() -> None:
    rows = re.findall(r"^\| `(\w+)` \| (Yes|No) \|", PAGE.read_text(), re.MULTILINE)
    assert dict(rows) == {
        status.value: "Yes" if status in FINAL_STATUSES else "No" for status in Status
    }


def test_documented_states_match_code() -> None:
    rows = re.findall(r"^\| ([A-Z]+) \| (\d) \| (\w+) \|", PAGE.read_text(), re.MULTILINE)
    assert rows == [(state.name, str(state.value), STATUS_BY_STATE[state].value) for state in State]


def checks(table: Table) -> dict[str, str]:
    """Return a table's CHECK constraints by name."""
    return {
        str(one.name).removeprefix(f"ck_{table.name}_"): str(one.sqltext)
        for one in table.constraints
        if isinstance(one, CheckConstraint)
    }


def test_check_constraints_match_states() -> None:
    last, claimed = max(State).value, State.CLAIMED.value
    before_final, ended = min(FINAL_STATES) - 1, State.QUARANTINED.value
    assert sorted(FINAL_STATES) == list(range(before_final + 1, last + 1))
    assert checks(InboxEvent.__table__) == {
        "state": f"state BETWEEN {State.CLAIMABLE.value} AND {last}",
        "claimed_has_deadline": f"(state = {claimed}) = (claim_expires_at IS NOT NULL)",
        "claimed_has_consumer": f"(state = {claimed}) = (consumer IS NOT NULL)",
        "ended_has_no_timer": f"state < {ended} OR due_at IS NULL",
        "finished_has_time": f"(state > {before_final}) = (finished_at IS NOT NULL)",
        "waiting_has_key": f"state <> {State.WAITING.value} OR key_hash IS NOT NULL",
    }
    waits, cancelled = State.SCHEDULED.value, State.CANCELLED.value
    assert checks(ScheduledEvent.__table__) == {
        "state": f"state IN ({waits}, {cancelled})",
        "scheduled_has_timer": f"(state = {waits}) = (due_at IS NOT NULL)",
        "finished_has_time": f"(state = {cancelled}) = (finished_at IS NOT NULL)",
    }
    assert checks(ArchivedEvent.__table__) == {
        "state": f"state BETWEEN {min(FINAL_STATES).value} AND {last}"
    }
