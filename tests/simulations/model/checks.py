"""Compare what the database holds with the model. No check runs a timer or changes a row."""

from __future__ import annotations

from functools import cache
from typing import Any

import orjson
from sqlalchemy import Table, select
from sqlalchemy.orm import Session

from restante.inbox.events.steps import format_results, load_rows
from restante.inbox.reading.receipts import get_receipt
from restante.lifecycle import State
from restante.models.a2a import A2AMessage, A2ATask
from restante.models.coordination import Assignment
from restante.models.inbox import BlockedEvent, EventFailure, Inbox, LeaseLapse, OrderingKey
from tests.simulations.model.driver import Driver
from tests.simulations.model.messages import MAX_FAILED_ATTEMPTS
from tests.simulations.model.reference.events import ACTIVE
from tests.simulations.model.reference.model import ReferenceModel
from tests.support.databases.entries import find_wrong_entries

_select_all = cache(select)


def assert_same(subject: str, server: Any, model: Any) -> None:
    """Fail unless two values are equal. Of two dictionaries, show only the items that differ."""
    if server == model:
        return
    if isinstance(server, dict) and isinstance(model, dict):
        server, model = (
            {key: value for key, value in one.items() if (key, value) not in other.items()}
            for one, other in ((server, model), (model, server))
        )
    raise AssertionError(f"Difference in {subject}.\n  server: {server}\n  model:  {model}")


class Comparison:
    """The database and the model after one step."""

    def __init__(self, session: Session, driver: Driver, model: ReferenceModel) -> None:
        self.session, self.driver, self.model, self.names = session, driver, model, driver.names
        self.rows, self.appended = driver.load_events(session)

    def _load(self, table: Table) -> Any:
        return self.session.execute(_select_all(table)).all()

    def check_all(self) -> None:
        self.check_events()
        self.check_steps()
        self.check_runs()
        self.check_receipts()
        self.check_ordering_keys()
        self.check_quarantine()
        self.check_counters()
        self.check_assignments()
        self.check_tasks()
        assert_same("the entry tables", find_wrong_entries(self.session.connection()), [])

    def check_events(self) -> None:
        """Compare all events, which include the delivery reports."""
        events = self.model.events
        assert_same(
            "the states",
            {name: State(row.state).name.lower() for name, row in self.rows.items()},
            {name: self.model.get_state(event) for name, event in events.items()},
        )
        assert_same(
            "the events that have a payload",
            {name: row.payload not in (None, b"null") for name, row in self.rows.items()},
            {name: e.status != "completed" and not e.erased for name, e in events.items()},
        )
        for column, attribute in {
            "sequence_number": "sequence",
            "ordering_sequence": "position",
            "claim_generation": "generation",
            "attempts": "attempts",
            "forgiven_attempts": "forgiven",
            "redriven": "redriven",
        }.items():
            assert_same(
                column,
                {name: getattr(row, column) for name, row in self.appended.items()},
                {name: getattr(e, attribute) for name, e in events.items() if e.sequence},
            )

    def check_steps(self) -> None:
        """Compare the names of each event's steps, and the results, which end with its payload."""
        saved = load_rows(self.session, [row.event_id for row in self.appended.values()])
        for name, row in self.appended.items():
            if saved[row.event_id] and row.state != State.COMPLETED:
                size = sum(item.size for item in saved[row.event_id])
                assert_same(f"step_bytes of {name}", row.step_bytes, size)
        assert_same(
            "the steps (names, results)",
            {
                name: (
                    [step.name for step in saved[row.event_id] if not step.question_id],
                    orjson.loads(format_results(saved[row.event_id]) or b"{}"),
                )
                for name, row in self.appended.items()
            },
            {
                name: (list(event.steps), {} if event.status == "completed" else event.steps)
                for name, event in self.model.events.items()
                if event.sequence
            },
        )

    def check_runs(self) -> None:
        """Check that every run that has failed, or still may, holds one of the event's attempts."""
        for name, row in self.appended.items():
            runs = self.model.events[name].runs
            failures = row.attempts + row.forgiven_attempts
            assert runs <= failures <= MAX_FAILED_ATTEMPTS, f"{name} has run {runs} times."
            assert row.attempts <= row.max_attempts, f"{name} has too many attempts."

    def check_receipts(self) -> None:
        """Compare the status that a sender sees, for the events that have a timer."""
        timed = [event for event in self.model.find(*ACTIVE) if event.until or event.expires]
        reader, ids = self.driver.tenant.service, self.driver.ids
        assert_same(
            "the receipts",
            {e.name: get_receipt(self.session, reader, ids[e.name])["status"] for e in timed},
            {e.name: self.model.get_status(e) for e in timed},
        )

    def check_ordering_keys(self) -> None:
        model, names = self.model, self.names
        assert_same(
            "the heads of the ordering keys",
            {
                (names[row.recipient_id], row.head_sequence)
                for row in self._load(OrderingKey.__table__)
                if row.head_sequence
            },
            {(key.head.agent, key.head.sequence) for key in model.keys.values() if key.head},
        )
        assert_same(
            "the blocked events",
            {
                (names[row.recipient_id], row.sequence_number)
                for row in self._load(BlockedEvent.__table__)
            },
            {
                (e.agent, e.sequence)
                for e in model.find("pending")
                if model.get_state(e) == "waiting"
            },
        )

    def check_quarantine(self) -> None:
        assert_same(
            "the quarantine (reason, rerouted)",
            {
                self.names[row.event_id]: (row.quarantine_reason, bool(row.superseded_by))
                for row in self._load(EventFailure.__table__)
                if row.quarantined_at
            },
            {e.name: (e.reason, e.rerouted) for e in self.model.find("quarantined")},
        )
        assert_same(
            "the quarantines that are held back",
            {self.names[row.event_id] for row in self._load(LeaseLapse.__table__) if row.report_at},
            {name for name, event in self.model.events.items() if event.report_at},
        )

    def check_counters(self) -> None:
        for row in self._load(Inbox.__table__):
            agent = self.names[row.recipient_id]
            delayed = [
                e for e in self.model.events.values() if e.agent == agent and e.message.delay
            ]
            unsettled = self.model.find("pending", "claimed", agent=agent)
            assert_same(f"the head of {agent}", row.head, self.model.agents[agent].head)
            assert_same(f"scheduled_total of {agent}", row.scheduled_total, len(delayed))
            assert row.unsettled_bound >= len(unsettled), f"unsettled_bound of {agent} is too low."

    def check_assignments(self) -> None:
        names = self.names
        assert_same(
            "the assignments (state, event, agent, failed, has timer)",
            {
                names[row.assignment_id]: (
                    row.state,
                    names.get(row.event_id),
                    names.get(row.agent_id),
                    row.failed,
                    bool(row.due_at),
                )
                for row in self._load(Assignment.__table__)
            },
            {
                label: (
                    item.state,
                    item.event and item.event.name,
                    item.event and item.event.agent,
                    item.failed,
                    bool(item.unread_at),
                )
                for label, item in self.model.assignments.items()
            },
        )

    def check_tasks(self) -> None:
        tasks = self.model.tasks
        assert_same(
            "the tasks",
            {self.names[row.task_id]: row.state for row in self._load(A2ATask.__table__)},
            {label: f"TASK_STATE_{task.state.upper()}" for label, task in tasks.items()},
        )
        assert_same(
            "the unanswered messages",
            {self.names[row.event_id] for row in self._load(A2AMessage.__table__) if row.is_open},
            {event.name for task in tasks.values() for event in task.unanswered},
        )
