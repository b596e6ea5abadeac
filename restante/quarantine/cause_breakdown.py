"""Find the producers and inboxes that one cause of quarantine affects."""

from __future__ import annotations

from collections import Counter
from dataclasses import dataclass

import orjson
from sqlalchemy import select

from restante.accounts.operators import Administrator
from restante.inbox import indexes
from restante.permissions.roles import Permission
from restante.quarantine.causes import select_latest_failures
from restante.quarantine.selection import FailureFilter
from restante.session import Session
from restante.storage.ids import Prefix, encode_id
from restante.storage.tables.inbox import agent_inbox, event_content

SAMPLE_SIZE = 200
"""The number of latest events that a breakdown examines."""


@dataclass(frozen=True, slots=True)
class CauseBreakdown:
    """The latest `examined` events of a cause, as pairs of public id and count, largest first.

    Attributes:
        producer_names: The name that each producer had when it published, by public id.
    """

    examined: int
    inboxes: list[tuple[str, int]]
    producers: list[tuple[str, int]]
    producer_names: dict[str, str]


def load_breakdown(
    session: Session, administrator: Administrator, filters: FailureFilter
) -> CauseBreakdown:
    """Count the latest SAMPLE_SIZE events that match the filter, by inbox and by producer."""
    administrator.require(Permission.QUARANTINE_READ)
    latest = select_latest_failures(administrator, filters, SAMPLE_SIZE).subquery()
    rows = session.execute(
        select(agent_inbox.c.recipient_id, event_content.c.envelope)
        .prefix_with("STRAIGHT_JOIN", dialect="mysql")
        .join_from(latest, agent_inbox, agent_inbox.c.event_id == latest.c.event_id)
        .join(event_content, indexes.is_event_of(event_content))
    )
    inboxes, producers, names = Counter[str](), Counter[str](), {}
    for row in rows:
        producer = orjson.loads(row.envelope)["producer"]
        producer_id = producer.get("id") or producer["kind"]
        inboxes[encode_id(Prefix.AGENT, row.recipient_id)] += 1
        producers[producer_id] += 1
        names[producer_id] = producer.get("name") or producer_id
    return CauseBreakdown(inboxes.total(), inboxes.most_common(), producers.most_common(), names)
