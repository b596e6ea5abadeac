"""Remember the depths of all inboxes, so that only those that have changed are counted again.

A change to an inbox leaves a row in the notification table. Claims and completions are too frequent
for that. A claim shows in its lease, and completions get one row when their counts are saved. A crash
can lose those counts, so a snapshot is used only within its quarter of an hour.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, field
from datetime import datetime

from sqlalchemy import bindparam, select
from sqlalchemy.orm import Session

from restante.models.inbox import LeaseEntry
from restante.models.notifications import Notification
from restante.notifications.tailer import load_last_id
from restante.reporting.stats import depths
from restante.reporting.stats.slots import QUARTER_HOUR, slot_start
from restante.storage.clock import database_now

MAX_NOTIFICATIONS = 5_000
"""With more changes than this, a full count adds little to the server's load."""


@dataclass(slots=True)
class DepthSnapshot:
    """The depths by inbox id. They include the changes up to `notification_id`."""

    at: datetime | None = None
    notification_id: int = 0
    inboxes: Mapping[bytes, depths.InboxDepth] = field(default_factory=dict)

    def list_changed(self, session: Session, now: datetime, last_id: int) -> list[bytes] | None:
        """Return the inboxes that have changed since the snapshot, or None to count them all."""
        expected = last_id - self.notification_id
        is_recent = self.at and slot_start(self.at, QUARTER_HOUR) == slot_start(now, QUARTER_HOUR)
        if not is_recent or expected > MAX_NOTIFICATIONS:
            return None
        ids = session.scalars(_NOTIFIED, {"first": self.notification_id + 1, "last": last_id}).all()
        if len(ids) != expected:  # Some rows were pruned, or are not committed yet.
            return None
        changed = {*ids, *session.scalars(_WITH_LEASES)}
        return sorted(changed) if len(changed) < depths.INBOXES_PER_BATCH else None

    def measure_tenant(self, session: Session, tenant_id: bytes) -> list[depths.InboxDepth]:
        """Return the current depths of a tenant's inboxes that have unfinished events."""
        changed = self.list_changed(session, database_now(session), load_last_id(session))
        if changed is None:
            return depths.measure_tenant(session, tenant_id)
        counted, _ = depths.measure_depths(session, b"", changed)
        current = {**self.inboxes, **{depth.recipient_id: depth for depth in counted}}
        return [each for each in current.values() if each.tenant_id == tenant_id and each.projects]


_NOTIFIED = select(Notification.recipient_id).where(
    Notification.notification_id.between(bindparam("first"), bindparam("last"))
)
_WITH_LEASES = select(LeaseEntry.recipient_id).distinct().limit(depths.INBOXES_PER_BATCH)
