"""Create one event in every state, to check that operations leave other events unchanged."""

from __future__ import annotations

from restante.lifecycle import STATUS_BY_STATE, TRANSITIONS, State
from tests.support.factories import AgentInbox, pass_time

LONG_SECONDS = 40_000
"""The duration of the leases and delays of these events, in seconds."""

STATUS_CHANGES = {
    (STATUS_BY_STATE[source], trigger, STATUS_BY_STATE[target])
    for trigger, (sources, targets) in TRANSITIONS.items()
    for source in sources
    for target in targets
}
"""Every entry of the transition table, as a status, a trigger and the new status."""


def create_event_in_every_state(inbox: AgentInbox, slug: str = "q") -> dict[str, bytes]:
    """Publish one event per state and return the event IDs by state name."""
    database = inbox.database
    archived = inbox.publish(project=slug).event_id
    inbox.ack(inbox.take_one(slug))
    pass_time(database, days=31)
    assert inbox.retain() == 1

    expired = inbox.publish(project=slug, expires_in_seconds=1).event_id
    pass_time(database, 2)
    assert inbox.run_due() == 1

    completed = inbox.publish(project=slug).event_id
    inbox.ack(inbox.take_one(slug), b'{"done":true}')
    quarantined = inbox.publish(project=slug, max_attempts=1).event_id
    inbox.fail(inbox.take_one(slug))
    delayed = inbox.publish(project=slug).event_id
    inbox.release(inbox.take_one(slug), delay=LONG_SECONDS)
    claimed = inbox.publish(project=slug, ordering_key="states").event_id
    inbox.take_one(slug, lease_seconds=LONG_SECONDS, consumer="states")
    waiting = inbox.publish(project=slug, ordering_key="states").event_id
    cancel_requested = inbox.publish(project=slug).event_id
    inbox.take_one(slug, lease_seconds=LONG_SECONDS, consumer="states")
    assert inbox.cancel(cancel_requested) == "cancel_requested"
    cancelled = inbox.publish(project=slug).event_id
    inbox.cancel(cancelled)
    scheduled = inbox.publish(project=slug, delay_seconds=LONG_SECONDS).event_id
    unscheduled = inbox.publish(project=slug, delay_seconds=LONG_SECONDS).event_id
    inbox.cancel(unscheduled)
    pending = inbox.publish(project=slug).event_id
    events = {
        "archived": archived,
        "expired": expired,
        "completed": completed,
        "quarantined": quarantined,
        "delayed": delayed,
        "claimed": claimed,
        "waiting": waiting,
        "asked": cancel_requested,
        "cancelled": cancelled,
        "scheduled": scheduled,
        "unscheduled": unscheduled,
        "pending": pending,
    }
    assert {name: inbox.state(event) for name, event in events.items()} == {
        "archived": None,
        "expired": State.EXPIRED,
        "completed": State.COMPLETED,
        "quarantined": State.QUARANTINED,
        "delayed": State.DELAYED,
        "claimed": State.CLAIMED,
        "waiting": State.WAITING,
        "asked": State.CLAIMED,
        "cancelled": State.CANCELLED,
        "scheduled": State.SCHEDULED,
        "unscheduled": State.CANCELLED,
        "pending": State.CLAIMABLE,
    }
    return events
