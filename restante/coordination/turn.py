"""Run a turn: settle events, write memory and publish in one atomic transaction.

Errors are reported for each part, and the caller then rolls back.

Lock order: the inbox rows of all recipients, the rows that settling locks, the rows that publishing
writes, then memory. The API lists memory before publish, but clients cannot observe the difference
because both commit together.
"""

from __future__ import annotations

from collections.abc import Collection, Iterator, Sequence
from dataclasses import dataclass
from typing import TypeVar

from sqlalchemy.orm import Session

from restante import errors as engine_errors
from restante.coordination.memory import KeyWrite, StoredEntry, write_many
from restante.ids import Prefix, encode_id
from restante.inbox.events.delays import delay_error
from restante.inbox.events.publication import Publication, Published
from restante.inbox.leasing import settle
from restante.inbox.leasing.ask import ask_and_wait
from restante.inbox.leasing.fence import load_own_events
from restante.inbox.leasing.report_locks import lock_inboxes_first
from restante.inbox.publishing.publish import publish, write_events
from restante.inbox.publishing.recipients import check_recipients, load_recipients
from restante.permissions.principal import Principal
from restante.permissions.scopes import ProjectScope, ScopeAction, parse_scope

T = TypeVar("T")
TurnErrors = list[tuple[str, int, engine_errors.RestanteError]]
"""The failed items of a turn, as (part name, index in that part, error)."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Turn:
    """The parts of a turn. No event or memory key may appear twice."""

    ack: Sequence[settle.Ack] = ()
    release: Sequence[settle.Release] = ()
    reject: Sequence[settle.Reject] = ()
    memory: Sequence[KeyWrite] = ()
    publish: Sequence[Publication] = ()


@dataclass(frozen=True, slots=True, kw_only=True)
class TurnResult:
    """The results of each part of a turn, in request order."""

    ack: list[settle.SettleResult]
    release: list[settle.SettleResult]
    reject: list[settle.SettleResult]
    memory: list[StoredEntry]
    publish: list[Published]


def require_scopes(
    agent: Principal, *, settles: bool, memory: Collection[str], publish: Collection[str]
) -> None:
    """Raise InsufficientScope with every scope that the turn lacks. Projects are slugs."""
    missing: dict[ProjectScope, None] = {}
    if settles and not agent.allowed_projects(ScopeAction.CLAIM):
        error = agent.build_action_error(ScopeAction.CLAIM)
        scope = parse_scope(error.scopes[0]) if error.scopes else None
        if not isinstance(scope, ProjectScope):
            raise error
        missing[scope] = None
    for action, slugs in ((ScopeAction.MEMORY, memory), (ScopeAction.PUBLISH, publish)):
        covered = {project.slug for project in agent.allowed_projects(action)}
        missing |= dict.fromkeys(
            ProjectScope(slug, action) for slug in sorted(slugs) if slug not in covered
        )
    if missing:
        raise agent.build_scope_error(*missing)


def require_named_projects(
    session: Session, agent: Principal, event_ids: Sequence[bytes], pointers: Sequence[str]
) -> None:
    """Reject a turn in which an omitted project could mean the default one or a settled event's.

    Args:
        session: The open transaction.
        agent: The owner of the inbox.
        event_ids: The events that the turn settles.
        pointers: The JSON pointers of the projects that the turn's other parts omit.

    Raises:
        ValidationFailed: A project is omitted, and an event is outside the default project.
    """
    projects = agent.allowed_projects(ScopeAction.CLAIM)
    others = {each.id: each.slug for each in projects if each.slug != agent.default_project}
    if not (event_ids and pointers and others):
        return
    for event in load_own_events(session, agent, event_ids).values():
        if slug := others.get(event.project_id):
            detail = (
                f"is required, because the turn settles an event in the project {slug}, and the "
                f"default project is {agent.default_project}. Name the project that you mean."
            )
            errors = [{"pointer": pointer, "detail": detail} for pointer in pointers]
            raise engine_errors.ValidationFailed(errors=errors)


def take_turn(session: Session, agent: Principal, turn: Turn) -> TurnResult:
    """Run all parts of the turn. The events that it settles are parents of those that it publishes.

    A repeated ack succeeds only in a turn that neither publishes nor writes memory. Otherwise a
    retry would do those things twice for one event.

    Raises:
        TurnConflict: At least one item failed. The caller must roll back.
        RestanteError: A size or delay limit was exceeded, or publishing failed.
    """
    for index, settlement in enumerate(turn.ack):
        if too_large := settle.result_size_error(session, settlement, f"/ack/{index}/result"):
            raise too_large
    for index, delay in enumerate(item.delay_seconds for item in turn.release):
        if too_long := delay_error(session, delay, f"/release/{index}/delay_seconds"):
            raise too_long
    errors: TurnErrors = list(_recipient_errors(session, agent, turn.publish))
    if not errors:
        _lock_inboxes(session, agent, turn)
    outcomes = _settle(session, agent, turn)
    ack, release, reject = (
        _collect_results(part, [outcomes[item.event_id] for item in getattr(turn, part)], errors)
        for part in ("ack", "release", "reject")
    )
    published = []
    if turn.publish and not errors:
        published = publish(session, agent, turn.publish, settled=list(outcomes))
        write_events(session)
    written = write_many(session, agent, agent.id, turn.memory) if turn.memory else []
    for outcome in written:
        if isinstance(outcome, engine_errors.PayloadTooLarge):
            raise outcome
    memory = _collect_results("memory", written, errors)
    if errors:
        raise engine_errors.TurnConflict(
            sorted(errors, key=lambda item: (_PARTS.index(item[0]), item[1]))
        )
    return TurnResult(ack=ack, release=release, reject=reject, memory=memory, publish=published)


def _lock_inboxes(session: Session, agent: Principal, turn: Turn) -> None:
    inbox_ids = {recipient_id for each in turn.publish for recipient_id in each.recipients}
    if asked_ids := [item.ask.recipients[0] for item in turn.release if item.ask]:
        inbox_ids |= {agent.id, *load_recipients(session, agent.tenant_id, asked_ids, ()).limits}
    if inbox_ids:
        lock_inboxes_first(session, [agent.id], [a.event_id for a in turn.ack], others=inbox_ids)


def _settle(session: Session, agent: Principal, turn: Turn) -> dict[bytes, settle.SettleOutcome]:
    """Apply the turn's settlements, and return their outcomes by event id."""
    replay = not turn.memory and not turn.publish
    releases = [item for item in turn.release if item.ask is None]
    items: list[settle.Settlement] = [*turn.ack, *releases, *turn.reject]
    results = settle.settle_many(session, agent, items, replay=replay)
    outcomes = {item.event_id: result for item, result in zip(items, results, strict=True)}
    for item in [item for item in turn.release if item.ask]:
        try:
            outcomes[item.event_id] = ask_and_wait(session, agent, item, replay=replay)
        except engine_errors.RestanteError as error:
            outcomes[item.event_id] = error
    return outcomes


def _collect_results(
    part: str, outcomes: Sequence[T | engine_errors.RestanteError], errors: TurnErrors
) -> list[T]:
    """Return the successful outcomes, and append the others to `errors`."""
    succeeded: list[T] = []
    for index, outcome in enumerate(outcomes):
        if isinstance(outcome, engine_errors.RestanteError):
            errors.append((part, index, outcome))
        else:
            succeeded.append(outcome)
    return succeeded


def _recipient_errors(
    session: Session, agent: Principal, publications: Sequence[Publication]
) -> Iterator[tuple[str, int, engine_errors.RestanteError]]:
    if not publications:
        return
    try:
        check_recipients(session, agent, publications)
    except engine_errors.RecipientRefused as error:
        unknown = set(error.members["recipients"])
        for index, publication in enumerate(publications):
            named = {*publication.recipients, publication.reply_to} - {None}
            wrong = unknown & {encode_id(Prefix.AGENT, raw) for raw in named if raw is not None}
            if wrong:
                yield "publish", index, engine_errors.RecipientRefused(recipients=sorted(wrong))


_PARTS = ("ack", "release", "reject", "memory", "publish")
