"""Write a month of plausible chart history that ends at a tenant's real depths."""

from __future__ import annotations

import math
from collections import Counter, defaultdict
from collections.abc import Iterator
from datetime import datetime, timedelta
from typing import Any

from sqlalchemy.orm import Session

from restante.models.stats import ALL_PROJECTS_ID, LATENCY_COLUMNS, InboxHistory, TenantHistory
from restante.reporting.stats.depths import Depth, measure_depths
from restante.reporting.stats.slots import RETENTION_BY_SPAN, slot_columns, slot_start, upsert
from restante.storage.clock import database_now

MAX_INBOXES = 25
INCIDENT = timedelta(hours=4)
"""Backlogs and failures build up during this time before now."""
OUTAGE = (timedelta(hours=15), timedelta(hours=16))
"""No samples were taken between these ages."""
LATENCY_SHARES = {4: 0.3, 5: 0.35, 6: 0.2, 7: 0.11, 8: 0.04}
"""The share of the completions in each latency bucket."""


def write_sample_history(session: Session, tenant_id: bytes) -> None:
    """Fill every past slot for the tenant, its projects and its first 25 non-empty inboxes."""
    now = database_now(session)
    measured, _ = measure_depths(session, b"")
    inboxes = [item for item in measured if item.tenant_id == tenant_id and item.projects]
    inbox_rows, tenant_rows = [], []
    for slot in _past_slots(now):
        totals: defaultdict[bytes, Counter[str]] = defaultdict(Counter)
        age = now - slot["slot_at"]
        wait = timedelta(seconds=30 + 20 * math.sin(age / timedelta(minutes=50)) + age.seconds % 7)
        times = {**slot, "oldest_at": slot["sampled_at"] - wait}
        for number, inbox in enumerate(inboxes[:MAX_INBOXES]):
            for project_id, depth in inbox.projects.items():
                values = _invent_values(depth, number, slot, age)
                keys = {"recipient_id": inbox.recipient_id, "project_id": project_id}
                inbox_rows.append(keys | times | values)
                totals[project_id].update(values)
                totals[ALL_PROJECTS_ID].update(values)
        for project_id, total in totals.items():
            latencies = {
                name: round(total["completed"] * LATENCY_SHARES.get(bucket - (age < INCIDENT), 0))
                for bucket, name in enumerate(LATENCY_COLUMNS)
            }
            keys = {"tenant_id": tenant_id, "project_id": project_id}
            tenant_rows.append({**keys, **times, **total, **latencies})
    upsert(session, InboxHistory.__table__, inbox_rows, replaced=["sampled_at"])
    upsert(session, TenantHistory.__table__, tenant_rows, replaced=["sampled_at"])


def _past_slots(now: datetime) -> Iterator[dict[str, Any]]:
    for span_seconds, retention in RETENTION_BY_SPAN.items():
        span = timedelta(seconds=span_seconds)
        for number in range(1, retention // span):
            at = slot_start(now, span_seconds) - number * span
            if not OUTAGE[0] < now - at < OUTAGE[1]:
                yield slot_columns(at, span_seconds) | {"sampled_at": at + span * 0.9}


def _invent_values(depth: Depth, seed: int, slot: dict[str, Any], age: timedelta) -> dict[str, int]:
    at, minutes = slot["slot_at"], slot["span_seconds"] / 60
    daytime = 1 + 0.6 * math.cos((at.hour + at.minute / 60 - 13) / 24 * math.tau)
    noise = math.sin(age / timedelta(minutes=7) * (seed + 1.3))
    severity = max(0.0, 1 - age / INCIDENT)
    arrived = round((3 + seed % 5) * (daytime + 0.15 * noise) * minutes)
    quarantined = round(depth.quarantined * minutes / (INCIDENT.seconds / 60)) if severity else 0
    expired = round(max(0.0, noise - 0.8) * minutes)
    usual = 0.15 * daytime + 0.05 * noise
    return {
        "pending": round(depth.pending * (severity + usual * (1 - severity))),
        "scheduled": depth.scheduled,
        "claimed": round(depth.claimed + (1 - severity) * (daytime + 0.4 * noise)),
        "quarantined": round(depth.quarantined * severity),
        "arrived": arrived,
        "completed": max(0, round(arrived * (1 - 0.1 * severity + 0.03 * noise)) - quarantined),
        "failed_attempts": 2 * quarantined + expired + round(0.02 * arrived),
        "lease_expirations": expired,
        "newly_quarantined": quarantined,
    }
