"""Send a completed event again, with the steps and answers that came before a chosen step.

The copy gets the first rows of the original's `event_step`, in the order in which they were saved.
It therefore starts in a state that the original has been in, as after a crash, whichever steps were
nested or ran in parallel. The rows end early at the first question whose answer cannot be kept.
Failure records are kept too, so a kept fallback is not followed by the call that it replaced.

The run report stays with the original, so no cost is counted twice.
"""

from __future__ import annotations

from collections.abc import Collection, Mapping, Sequence
from operator import itemgetter
from typing import Any, NamedTuple

from sqlalchemy import select
from sqlalchemy.orm import Session

from restante.accounts.admin import AdminCaller
from restante.accounts.projects import load_projects
from restante.accounts.redaction import TOKEN
from restante.errors import Overloaded, ValidationFailed
from restante.ids import Prefix, decode_id
from restante.inbox.events import kept_payloads, lookup, steps, timeline
from restante.inbox.events.answered_by import load_answers
from restante.inbox.events.failed_calls import MAX_LISTED, RecordReader, parse_record
from restante.inbox.events.lookup import StoredRow
from restante.inbox.events.publication import Published
from restante.inbox.events.steps import StepRow
from restante.inbox.publishing.members import publish_as_member
from restante.inbox.state import saved_questions, transitions
from restante.inbox.state.reports import parse_without_result
from restante.lifecycle import Status
from restante.models.accounts import Client
from restante.permissions.roles import Permission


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


def list_step_choices(session: Session, admin: AdminCaller, event_id: str) -> StepChoices:
    """Return the choices for `resend_from_step`, or raise NotFound. The caller audits the read."""
    original = _get_original(session, admin, event_id)
    if kept_payloads.load_kept_payload(session, original.event_id) is None:
        return StepChoices()
    saved = steps.load_rows(session, [original.event_id])[original.event_id]
    if not (starts := _locate_starts(saved)):
        return StepChoices()
    warning = _cut(session, saved, max(starts.values())).warning
    return _list_choices(saved, starts)._replace(warning=warning)


def resend_from_step(
    session: Session,
    admin: AdminCaller,
    recipient_id: bytes,
    *,
    copy_of: str,
    from_step: str | None,
    project: str,
    payload: bytes,
    **fields: Any,
) -> tuple[Published, KeptWork]:
    """Publish a copy as `publish_as_member` does, with the work that came before `from_step`.

    Without `from_step`, the copy keeps nothing, and may differ from the original in any way.

    Raises:
        ValidationFailed: The step is unknown, or the copy cannot keep steps. Nothing was written.
        RestanteError: Any error of `publish_as_member`. After Overloaded, the caller must roll back.
    """
    kept, original = KeptWork(), _get_original(session, admin, copy_of)
    if from_step is not None:
        _check_same_work(session, admin, original, recipient_id, project, payload)
        if fields.get("delay_seconds"):
            raise _refuse("cannot be combined with a delay. Remove the delay, or run all steps.")
        saved = steps.load_rows(session, [original.event_id])[original.event_id]
        kept = _cut(session, saved, _get_step_index(saved, from_step), from_step)
    copy = publish_as_member(
        session,
        admin,
        recipient_id,
        project=project,
        payload=payload,
        copy_of=copy_of,
        audit_note=None if from_step is None else kept.summary,
        **fields,
    )
    if kept.rows:
        if copy.sequence_number is None:  # It was scheduled behind a backlog of its ordering key.
            raise Overloaded
        saved_questions.lock_unchanged(session, original.event_id, kept.rows)
        transitions.record_kept_steps(
            session, (recipient_id, copy.sequence_number), copy.event_id, kept.rows
        )
    return copy, kept


def _get_original(session: Session, admin: AdminCaller, public_id: str) -> StoredRow:
    admin.require(Permission.EVENTS_SEND)
    event_id = decode_id(Prefix.EVENT, public_id)
    return lookup.get_tenant_event(session, admin.tenant_id, event_id, StoredRow).row


def _check_same_work(
    session: Session,
    admin: AdminCaller,
    original: StoredRow,
    recipient_id: bytes,
    project: str,
    payload: bytes,
) -> None:
    stored = kept_payloads.load_kept_payload(session, original.event_id)
    if stored is None:
        raise _refuse("needs a completed event whose payload and steps are still kept.")
    chosen = load_projects(session, admin.tenant_id).get(project)
    is_same = {
        "recipient": recipient_id == original.recipient_id,
        "project": chosen is not None and chosen.id == original.project_id,
        # A browser changes the white space of a form's text.
        "payload": payload == stored
        or TOKEN.findall(payload.decode()) == TOKEN.findall(stored.decode()),
    }
    if changed := " and ".join(name for name, is_equal in is_same.items() if not is_equal):
        raise _refuse(f"needs the original {changed}. Undo that change, or run all steps.")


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


def _get_step_index(saved: Sequence[StepRow], from_step: str) -> int:
    if not (starts := _locate_starts(saved)):
        raise _refuse("is not possible, because the event has saved no steps. Send it without one.")
    if (end := starts.get(from_step)) is None:
        names = ", ".join(map(repr, _list_choices(saved, starts).names))
        raise _refuse(
            f"is {from_step[:100]!r}, but the event has no such step. Use one of: {names}."
        )
    return end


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


def _refuse(detail: str) -> ValidationFailed:
    return ValidationFailed.at("/from_step", detail)
