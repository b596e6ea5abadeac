"""Release leases for a member, so that events do not wait for a consumer that is stuck.

This is a release without an error, made in the holder's place. The holder's generation fails the
fence from then on, also if nobody has claimed the event again. The attempt is given back, and the
release does not count towards `max_releases`.
"""

from __future__ import annotations

from collections.abc import Mapping

from sqlalchemy.orm import Session

from restante.accounts.admin import AdminCaller
from restante.audit.entries import Action
from restante.ids import Prefix, encode_id
from restante.inbox.state import locks, transitions
from restante.lifecycle import Trigger, check_fence
from restante.models.accounts import Client
from restante.permissions.roles import Permission

MAX_LEASES = 200
"""The most leases that a caller should release in one transaction."""


def release_leases(
    session: Session,
    admin: AdminCaller,
    agent: Client,
    generations: Mapping[bytes, int],
    *,
    reason: str | None = None,
) -> list[bytes]:
    """Release the leases that are still live, and write an audit entry for each.

    An event becomes pending at once. It is cancelled instead if that was requested or if it was
    superseded, and it expires if its deadline has passed.

    Args:
        session: The open transaction.
        admin: The caller.
        agent: The owner of the inbox, which the caller has loaded for its tenant.
        generations: The claim generation to release, by event id. An event is skipped if that
            claim has ended, or if the event is not in the agent's inbox.
        reason: Text for the timeline and the audit log.

    Returns:
        The ids of the events whose lease was released, in sequence order.
    """
    admin.require(Permission.EVENTS_REDRIVE)
    found = locks.locate_events(session, generations)
    locked = locks.lock_events(session, [row for row in found if row.recipient_id == agent.id])
    live = locked.where(lambda row: not check_fence(row, generations[row.event_id], locked.now))
    actor = admin.audit.actor.label
    transitions.apply_trigger(session, live, Trigger.REVOKE, note=reason, actor=actor)
    for event_id in live.rows:
        target = encode_id(Prefix.EVENT, event_id)
        admin.record(session, Action.EVENT_RELEASE, target, reason=reason)
    return list(live.rows)
