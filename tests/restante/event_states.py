"""Create one event in every state, to check that operations leave other events unchanged."""

from __future__ import annotations

from restante.lifecycle import STATUS_BY_STATE, TRANSITIONS, State
from testkit.factories import Mailbox, pass_time

LONG_SECONDS = 40_000
"""The duration of the leases and delays of these events, in seconds."""

STATUS_CHANGES = {
    (STATUS_BY_STATE[source], trigger, STATUS_BY_STATE[target])
    for trigger, (sources, targets) in TRANSITIONS.items()
    for source in sources
    for target in targets
}
"""Every entry of the transition table, as a status, a trigger and the new status."""


def create_event_in_every_state(mail: Mailbox, slug: str = "q") -> dict[str, bytes]:
    """Publish one event per state and return the event IDs by state name."""
    database = mail.database
    archived = mail.publish(project=slug).event_id
    mail.ack(mail.take_one(slug))
    pass_time(database, days=31)
    assert mail.retain() == 1

    expired = mail.publish(project=slug, expires_in_seconds=1).event_id
    pass_time(database, 2)
    assert mail.run_due() == 1

    completed = mail.publish(project=slug).event_id
    mail.ack(mail.take_one(slug), b'{"done":true}')
    quarantined = mail.publish(project=slug, max_attempts=1).event_id
    mail.fail(mail.take_one(slug))
    delayed = mail.publish(project=slug).event_id
    mail.release(mail.take_one(slug), delay=LONG_SECONDS)
    claimed = mail.publish(project=slug, ordering_key="gallery").event_id
    mail.take_one(slug, lease_seconds=LONG_SECONDS, consumer="gallery")
    waiting = mail.publish(project=slug, ordering_key="gallery").event_id
    cancel_requested = mail.publish(project=slug).event_id
    mail.take_one(slug, lease_seconds=LONG_SECONDS, consumer="gallery")
    assert mail.cancel(cancel_requested) == "cancel_requested"
    cancelled = mail.publish(project=slug).event_id
    mail.cancel(cancelled)
    scheduled = mail.publish(project=slug, delay_seconds=LONG_SECONDS).event_id
    unscheduled = mail.publish(project=slug, delay_seconds=LONG_SECONDS).event_id
    mail.cancel(unscheduled)
    pending = mail.publish(project=slug).event_id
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
    assert {name: mail.state(event) for name, event in events.items()} == {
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
