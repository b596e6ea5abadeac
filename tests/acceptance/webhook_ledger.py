"""Compare what the receivers got in a webhook kill test with the database."""

from __future__ import annotations

from collections import Counter
from typing import Any

from sqlalchemy import select

from restante.lifecycle import State
from restante.storage.ids import Prefix, encode_id
from restante.storage.tables.inbox import agent_inbox
from tests.acceptance.webhook_fire import WebhookFire, group_by_event


def audit(fire: WebhookFire) -> str:
    """Return a summary, or raise AssertionError naming the inconsistent events."""
    deliveries = group_by_event(fire.arrivals)
    ended = {one.id for _, one in fire.inbox[: fire.load.ended]}
    live = {event_id for event_id, one in fire.published.items() if one.id not in ended}
    rows = {encode_id(Prefix.EVENT, row.event_id): row for row in _rows(fire)}
    unheard = [event_id for event_id in live if not any(a.answered for a in deliveries[event_id])]
    assert not unheard, f"No receiver accepted these events: {unheard[:5]}"
    open_ones = [event_id for event_id in live if rows[event_id].state != State.COMPLETED]
    assert not open_ones, f"These events were not acknowledged: {open_ones[:5]}"
    for event_id in live:
        acked = rows[event_id].claim_generation
        assert acked in {a.claim[1] for a in deliveries[event_id]}, (
            f"{event_id} was acknowledged by a claim that was never delivered."
        )
    claims = Counter(one.claim for one in fire.arrivals)
    twice = [claim for claim, times in claims.items() if times > 1]
    assert not twice, f"These claims were delivered more than once: {twice[:5]}"
    renamed = [one for one in fire.arrivals if one.message_id != one.told["event_id"]]
    assert not renamed, (
        f"The webhook-id header differs from the event ID in these deliveries: {renamed[:5]}"
    )
    late = _after_the_end(fire)
    again = sum(len(deliveries[event_id]) > 1 for event_id in live)
    return (
        f"Passed: all {len(live)} events were delivered and acknowledged.\n"
        f"  Events delivered more than once, with the same webhook-id: {again}\n"
        f"  Webhooks deleted or rejected during the run: {len(fire.ends)}\n"
        f"  Deliveries to those webhooks that were already in flight: {late}"
    )


def _after_the_end(fire: WebhookFire) -> int:
    """Count deliveries that were already in flight when their callback was ended."""
    late = 0
    for end in fire.ends:
        after = [one for one in fire.arrivals if one.path == end.path and one.number > end.number]
        begun = [one.claim for one in after if one.claim not in end.claims]
        assert not begun, (
            f"These deliveries started after their webhook was deleted or rejected: {begun[:5]}"
        )
        late += len(after)
    return late


def _rows(fire: WebhookFire) -> list[Any]:
    query = select(agent_inbox.c.event_id, agent_inbox.c.state, agent_inbox.c.claim_generation)
    return list(fire.database.run(lambda s: s.execute(query).all()))
