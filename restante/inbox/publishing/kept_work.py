"""Choose the steps and answers that an event keeps if it is sent again from a step.

The copy gets the first rows of the original's `event_step`, in the order in which they were saved.
It therefore starts in a state that the original has been in, as after a crash, whichever steps were
nested or ran in parallel. The rows end early at the first question whose answer cannot be kept.
Failure records are kept too, so a kept fallback is not followed by the call that it replaced.

The run report stays with the original, so no cost is counted twice.
"""

from __future__ import annotations

from collections.abc import Collection, Mapping, Sequence
from enum import Enum, auto
from operator import itemgetter
from typing import NamedTuple

from sqlalchemy import select
from sqlalchemy.orm import Session

from restante.errors import ValidationFailed
from restante.inbox.events import lookup, timeline
from restante.inbox.events.answered_by import load_answers
from restante.inbox.events.failed_calls import MAX_LISTED, RecordReader, parse_record
from restante.inbox.events.lookup import StoredRow
from restante.inbox.events.steps import StepRow
from restante.inbox.state import saved_questions
from restante.inbox.state.reports import parse_without_result
from restante.lifecycle import Status
from restante.models.accounts import Client


class Start(Enum):
    """A place to start from that no saved step names."""

    AFTER_LAST_STEP = auto()


class KeptWork(NamedTuple):
    """The rows that a copy starts with. `warning` says why they end before the chosen step."""

    rows: Sequence[StepRow] = ()
    warning: str | None = None

    @property
    def step_names(self) -> list[str]:
        return [row.name for row in self.rows if row.is_step]

    @property
    def answer_names(self) -> list[str]:
        return [row.name for row in self.rows if row.question_id]

    @property
    def summary(self) -> str:
        """A sentence with the counts. It has no names, because the audit log is never erased."""
        counts = {"step": len(self.step_names), "answer": len(self.answer_names)}
        parts = (f"{count} {noun}{'' if count == 1 else 's'}" for noun, count in counts.items())
        return f"Kept {' and '.join(parts)}."


class StepChoices(NamedTuple):
    """The steps that a copy can start from, and the warning that applies to the later ones.

    `failed` has those of the names that have only failed calls.
    """

    names: Sequence[str] = ()
    failed: Collection[str] = ()
    warning: str | None = None


def list_choices(session: Session, saved: Sequence[StepRow]) -> StepChoices:
    """Return the steps and failed calls among an event's rows."""
    if not (starts := _locate_starts(saved)):
        return StepChoices()
    warning = _cut(session, saved, max(starts.values())).warning
    return _list_choices(saved, starts)._replace(warning=warning)


def cut(session: Session, saved: Sequence[StepRow], from_step: str | Start) -> KeptWork:
    """Return what a copy keeps of an event's rows. Raises ValidationFailed for an unknown step."""
    if not (starts := _locate_starts(saved)):
        raise refuse_step(
            "is not possible, because the event has saved no steps. Send it without one."
        )
    if isinstance(from_step, Start):
        return _cut(session, saved, len(saved))
    if (end := starts.get(from_step)) is None:
        names = ", ".join(map(repr, _list_choices(saved, starts).names))
        raise refuse_step(
            f"is {from_step[:100]!r}, but the event has no such step. Use one of: {names}."
        )
    return _cut(session, saved, end, from_step)


def _locate_starts(saved: Sequence[StepRow]) -> dict[str, int]:
    """Return the row at which each step starts: its result, or else its first failure record."""
    reader, mentioned, failed = RecordReader(), dict[str, int](), dict[str, int]()
    for index, row in enumerate(saved):
        if row.is_failure_record:
            for name in parse_record(row):
                mentioned.setdefault(name, index)
            failed |= {c.name: mentioned[c.name] for c in reader.read_new_calls(row) if c.name}
    starts = failed | {row.name: index for index, row in enumerate(saved) if row.is_step}
    return dict(sorted(starts.items(), key=itemgetter(1)))


def _list_choices(saved: Sequence[StepRow], starts: Mapping[str, int]) -> StepChoices:
    failed = [name for name, index in starts.items() if not saved[index].is_step]
    listed = set(failed[:MAX_LISTED])
    names = [name for name, index in starts.items() if saved[index].is_step or name in listed]
    return StepChoices(names, listed)


def _cut(session: Session, saved: Sequence[StepRow], end: int, from_step: str = "") -> KeptWork:
    """Return the rows before `end`, up to the first question whose answer cannot be kept."""
    questions = timeline.load_questions(session, saved[0].event_id)
    to_agents = _keep_asked_of_agents(session, questions.values())
    # A question loses its row if a later one has the same name, or if neither has a name.
    lost = set(questions.values()) - to_agents - {row.question_id for row in saved}
    lost_in = min((claim for claim, id_ in questions.items() if id_ in lost), default=None)
    for index, row in enumerate(saved[: end + 1]):
        if lost_in is not None and row.generation > lost_in:
            return KeptWork(saved[:index], _warn("", _ASKED_A_PERSON))
        if row.question_id and (problem := _find_problem(row, from_step)):
            return KeptWork(saved[:index], _warn(row.name, problem))
    return KeptWork(saved[:end])


def _find_problem(question: StepRow, from_step: str) -> str | None:
    """Return why the answer to a question cannot be kept, or None."""
    outcome = parse_without_result(question.result) if question.result else {}
    if outcome.get("answered_by"):
        return _ASKED_A_PERSON
    if question.question is None:
        return "it was erased"
    if outcome.get("status") != Status.COMPLETED:
        return "it got no answer"
    if not question.name:
        return "only an answer with a name can be copied"
    if saved_questions.is_asked_inside(question, from_step):
        return "it was asked inside the step that runs again"
    return None


_ASKED_A_PERSON = "it was put to a person, whose answer is never copied"


def _warn(name: str, problem: str) -> str:
    question = f"the question {name!r}" if name else "an earlier question"
    return f"Nothing is kept from {question} onward, because {problem}. All later steps run again."


def _keep_asked_of_agents(session: Session, question_ids: Collection[bytes]) -> set[bytes]:
    """Return those of the questions that are known not to have gone to a person."""
    found = lookup.load_events(session, sorted(question_ids), StoredRow)
    query = select(Client.principal_id).where(
        Client.principal_id.in_({event.recipient_id for event in found.values()}),
        ~Client.answered_by_people,
    )
    agent_ids, answers = set(session.scalars(query)), load_answers(session, list(found))
    return {id_ for id_, event in found.items() if event.recipient_id in agent_ids} - answers.keys()


def refuse_step(detail: str) -> ValidationFailed:
    """Return the error for a copy that cannot start from a step."""
    return ValidationFailed.at("/from_step", detail)
