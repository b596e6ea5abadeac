"""The transactions that a relay runs while it waits for a slow endpoint.

Leases stay short and are renewed, so another relay takes over within a minute of a crash, whatever
the callback's timeout.
"""

from __future__ import annotations

from collections.abc import Sequence
from datetime import timedelta

from sqlalchemy.orm import Session

from restante.callbacks.delivery import messages as delivery
from restante.callbacks.delivery import scheduler
from restante.callbacks.delivery.messages import Delivery
from restante.inbox.events.rows import select_by_event_id
from restante.inbox.leasing.settle import Renew, settle_many
from restante.lifecycle import State
from restante.models.callbacks import CallbackMode, Circuit
from restante.models.inbox import InboxEvent
from restante.notifications.tailer import sweep_inboxes
from restante.storage.clock import database_now


def renew_leases(
    session: Session, lease: scheduler.CallbackLease, running: Sequence[Delivery]
) -> None:
    """Renew the leases on the events of open requests, and then the lease on their callback."""
    renew_events(session, running)
    scheduler.renew_lease(session, lease)


def renew_events(session: Session, deliveries: Sequence[Delivery]) -> None:
    """Renew the events' leases, except those that the receiver has settled or made longer."""
    by_id = {item.event_id: item for item in deliveries if item.event_id is not None}
    seconds = delivery.EVENT_LEASE_SECONDS
    ending_sooner = select_by_event_id(InboxEvent.event_id).where(
        InboxEvent.event_id.in_(sorted(by_id)),
        InboxEvent.state == State.CLAIMED,
        InboxEvent.claim_expires_at < database_now(session) + timedelta(seconds=seconds),
    )
    renewals = [
        Renew(event_id, by_id[event_id].generation, seconds)
        for event_id in session.scalars(ending_sooner)
    ]
    if renewals:
        settle_many(session, deliveries[-1].agent, renewals)


def can_send_more(
    session: Session, lease: scheduler.CallbackLease, running: Sequence[Delivery]
) -> bool:
    """Return whether an event waits that may be sent beside the open requests. Raises LeaseEnded."""
    hook = scheduler.find_leased_callback(session, lease)
    if hook is None:
        raise delivery.LeaseEnded
    # A failing endpoint gets one probe at a time, but an event that has hung before proves little.
    has_good_probe = not all(item.evidence.was_unanswered for item in running)
    if hook.mode is CallbackMode.NOTIFY or (hook.circuit is not Circuit.CLOSED and has_good_probe):
        return False
    projects = scheduler.list_callback_projects(running[-1].agent, hook)
    backlogs = sweep_inboxes(session, {(hook.agent_id, project.id) for project in projects})
    has_work = any(backlog.has_work for backlog in backlogs.values())
    return has_work and delivery.count_in_flight(session, lease) < hook.max_in_flight
