"""Count an event's hops, which stop agents that answer each other without end.

An event has 0 hops without a parent, and otherwise one more than its highest parent. Its parents
are the event that its `causation_id` names and the events that the same turn settles. Only events
in the publisher's own inbox count. An event beyond its project's `max_hops` starts in quarantine.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Mapping, Sequence
from dataclasses import dataclass, field
from typing import NamedTuple

import orjson
from sqlalchemy import bindparam, select, union_all
from sqlalchemy.orm import Session

from restante.ids import Prefix, decode_id
from restante.inbox.events.failures import LOOP_REASON, Failure, FailureOutcome
from restante.inbox.events.publication import NewEvent, Publication, hash_key
from restante.inbox.events.rows import join_content, select_by_event_id
from restante.inbox.publishing.follow_ups import ConversationKey, can_follow_up, load_conversations
from restante.models.accounts import PrincipalKind
from restante.models.inbox import ArchivedEvent, EventContent, InboxEvent, ScheduledEvent
from restante.permissions.principal import CachedProject, Principal
from restante.storage.statements import CompiledStatement


class ParentRow(NamedTuple):
    """An event that a publication may descend from."""

    event_id: bytes
    recipient_id: bytes
    envelope: bytes


@dataclass(frozen=True, slots=True)
class Parents:
    """The parents that a lookup found.

    Attributes:
        hops: The hops of each parent, by event id.
        settled_id: The parent with the most hops among those that the turn settles.
        conversations: The conversation of each parent. Empty if no publication can be a follow-up.
    """

    hops: Mapping[bytes, int] = field(default_factory=dict)
    settled_id: bytes | None = None
    conversations: Mapping[bytes, ConversationKey] = field(default_factory=dict)

    def list_correlations(self, publication: Publication) -> list[tuple[bytes, bytes | None]]:
        """Return the `correlation_hash` and `root_id` of each `event_correlation` row of an event."""
        own_hash = hash_key(publication.correlation_id) if publication.correlation_id else None
        found: list[tuple[bytes, bytes | None]] = [(own_hash, None)] if own_hash else []
        if self.conversations and can_follow_up(publication.correlation_id):
            by_cause = self.conversations.get(_find_cause_id(publication) or b"")
            followed = by_cause or self.conversations.get(self.settled_id or b"")
            if followed is not None and followed.correlation_hash != own_hash:
                found.append(followed)
        return found

    def count_hops(self, publication: Publication) -> tuple[int, bytes | None]:
        """Return a publication's hops, and its highest parent unless `causation_id` names that."""
        if not self.hops:
            return 0, None
        by_cause = self.hops.get(_find_cause_id(publication) or b"", -1)
        if self.settled_id is not None and self.hops[self.settled_id] > by_cause:
            return self.hops[self.settled_id] + 1, self.settled_id
        return by_cause + 1, None


_NO_PARENTS = Parents()


def load_parents(
    session: Session,
    producer: Principal,
    publications: Sequence[Publication],
    settled: Collection[bytes] = (),
    unwritten: Iterable[NewEvent] = (),
) -> Parents:
    """Look up the parents of publications with up to two queries, or none if they can have no parent.

    Args:
        session: The open transaction.
        producer: The publisher. Only an agent has an inbox, so only its events have parents.
        publications: The messages.
        settled: The ids of the events that the same turn settles.
        unwritten: The events that this transaction has published but not written yet.
    """
    if producer.kind is not PrincipalKind.AGENT:
        return _NO_PARENTS
    ids = {*settled, *filter(None, map(_find_cause_id, publications))}
    if not ids:
        return _NO_PARENTS
    candidates: list[ParentRow | NewEvent] = [event for event in unwritten if event.event_id in ids]
    candidates += _PARENTS.rows(session, dict.fromkeys(_ID_PARAMETERS, sorted(ids)))
    envelopes = {
        event.event_id: orjson.loads(event.envelope)
        for event in candidates
        if event.recipient_id == producer.id
    }
    hops = {event_id: envelope["hops"] for event_id, envelope in envelopes.items()}
    has_follow_up = any(can_follow_up(each.correlation_id) for each in publications)
    own_settled = [event_id for event_id in settled if event_id in hops]
    settled_id = max(own_settled, key=lambda event_id: hops[event_id], default=None)
    return Parents(
        hops, settled_id, load_conversations(session, envelopes) if has_follow_up else {}
    )


def check_hops(
    hops: int, project: CachedProject, loop_message: str | None = None
) -> Failure | None:
    """Return the failure to quarantine an event with, or None if it is not part of a loop."""
    if loop_message:
        return Failure(LOOP_REASON, loop_message, FailureOutcome.NONE)
    if hops <= project.max_hops:
        return None
    return Failure(
        LOOP_REASON,
        f"The event has {hops} hops, but the project's max_hops is {project.max_hops}. Agents may "
        "be answering each other without end. A console member can redrive or discard the event.",
        FailureOutcome.NONE,
    )


def _find_cause_id(publication: Publication) -> bytes | None:
    text = publication.causation_id
    return None if text is None else decode_id(Prefix.EVENT, text)


_ID_PARAMETERS = ("live", "scheduled", "archived")
# One statement, so that an event that moves between the tables meanwhile is not missed. The
# recipient is compared afterwards, so that the optimiser cannot choose to scan the inbox.
_PARENTS = CompiledStatement(
    union_all(
        join_content(
            select_by_event_id(InboxEvent.event_id, InboxEvent.recipient_id, EventContent.envelope)
        ).where(InboxEvent.event_id.in_(bindparam("live", expanding=True))),
        *(
            select(table.c.event_id, table.c.recipient_id, table.c.envelope).where(
                table.c.event_id.in_(bindparam(name, expanding=True))
            )
            for name, table in (
                ("scheduled", ScheduledEvent.__table__),
                ("archived", ArchivedEvent.__table__),
            )
        ),
    ),
    ParentRow,
)
