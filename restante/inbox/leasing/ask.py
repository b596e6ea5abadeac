"""Release an event with a question, so that it waits for the answer without a lease.

Both inboxes are locked first, in ascending order. Two agents that ask each other therefore take
turns. `saved_questions` describes what is stored, and the lock order at the end of the wait.
"""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import replace
from datetime import timedelta

from sqlalchemy.orm import Session

from restante.errors import RestanteError, move_pointers
from restante.ids import Prefix, encode_id
from restante.inbox.events.envelope import EventOptions
from restante.inbox.events.failures import LOOP_REASON
from restante.inbox.events.lookup import StoredRow
from restante.inbox.events.publication import Publication
from restante.inbox.leasing import fence
from restante.inbox.leasing.settle import Release, SettleResult, settle_one
from restante.inbox.publishing.publish import prepare_batch, write_batches
from restante.inbox.state import locks, retention, saved_questions, transitions
from restante.inbox.state.append import lock_inboxes
from restante.lifecycle import State, check_fence
from restante.models.types import not_null
from restante.permissions.principal import Principal
from restante.permissions.scopes import ScopeAction
from restante.storage.clock import database_now

DEFAULT_EXPIRY = timedelta(days=7)


def ask_and_wait(
    session: Session, agent: Principal, release: Release, *, replay: bool = True
) -> SettleResult:
    """Publish `release.ask`, and keep the released event pending until that question has ended.

    A question with a new name is not published if it equals the event's answered question without a
    name. It takes that answer instead, so the event can be claimed again at once.

    Returns:
        The release's result. It has a `question_id` unless the event has ended instead, as after
        any release. A repeat asks nothing. It gets the same ID, or StaleClaim without `replay`.

    Raises:
        RestanteError: An error of `settle_one` or `publish`. The caller must roll back.
    """
    agent.require_any(ScopeAction.CLAIM)
    event = fence.get_own_event(session, agent, release.event_id, StoredRow)
    now = database_now(session)
    if event.state is not State.CLAIMED or check_fence(event.row, release.claim_generation, now):
        return settle_one(session, agent, release, replay=replay)
    with point_to_ask():
        batch = prepare_batch(session, agent, [_add_defaults(agent, release, event.project_id)])
    (question,) = batch.events
    question.options = replace(EventOptions.load(question.options), has_asker=True).dump()
    deadline = retention.find_expiry(session, event.row)
    if deadline and deadline > question.available_at:  # The question ends with its asker.
        question.expires_at = min(deadline, not_null(question.expires_at))
    lock_inboxes(session, {agent.id, question.recipient_id})
    label, twin = release.label, None
    if label.name and event.row.question_id:
        twin = saved_questions.find_unnamed_twin(session, event.event_id, label.name, question)
    question_id = not_null(twin.question_id) if twin else question.event_id
    result = settle_one(session, agent, replace(release, question_id=question_id), replay=replay)
    if result.get("question_id") != encode_id(Prefix.EVENT, question_id):
        return result
    (asker,) = locks.lock_rows(session, [event.row]).values()  # A step may have been saved since.
    if twin:
        saved_questions.name_question(session, asker, label, twin, now)
        transitions.wake_askers(session, [asker])
        return result
    saved_questions.save_question(session, asker, label, question, now)
    write_batches(session, [batch], lock_inboxes(session, [question.recipient_id]))
    if question.quarantined:  # It has too many hops.
        answer = saved_questions.Answer(
            question.envelope, State.QUARANTINED, quarantine_reason=LOOP_REASON
        )
        transitions.end_waits(session, {question_id: answer})
    return result


@contextmanager
def point_to_ask() -> Iterator[None]:
    """Make the JSON pointers in the errors of a single publication start with `/ask`."""
    try:
        yield
    except RestanteError as error:
        raise move_pointers(error, "/ask", instead_of="/events/0") from None


def _add_defaults(agent: Principal, release: Release, project_id: bytes) -> Publication:
    ask = replace(not_null(release.ask), causation_id=encode_id(Prefix.EVENT, release.event_id))
    ask.project = ask.project or next(p.slug for p in agent.projects.values() if p.id == project_id)
    if ask.expires_at is None and ask.expires_in_seconds is None:
        ask.expires_in_seconds = DEFAULT_EXPIRY.total_seconds()
    return ask
