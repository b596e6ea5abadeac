"""Measure each tenant's usage of its quotas, and store it in the tenant's row.

Pending events are counted from the queue's index. Stored bytes cannot be summed that often, because
finished events stay for months and InnoDB reads a whole value to measure it. The data is therefore
divided into segments, such as 1,000 consecutive events of one inbox. Each segment has a version
that is cheap to read and that changes when data is added, finished, pruned or erased. `UsageMeter`
remembers each segment's size, and measures a segment again only if its version has changed.

Some changes leave the version as it is, such as the expiry of a kept payload. Every pass therefore
also measures some unchanged segments of each tenant, oldest measurement first. A tenant that is
close to its quota gets a much larger share.
"""

from __future__ import annotations

from collections import Counter, defaultdict
from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import dataclass
from functools import partial
from typing import NamedTuple

from sqlalchemy import select, update

from restante.accounts.quotas.counts import COUNT_QUOTAS, count_objects
from restante.accounts.quotas.limits import (
    PER_PROCESS,
    Quota,
    decode_amounts,
    decode_limits,
    encode_amounts,
)
from restante.accounts.quotas.volume import is_output_excessive
from restante.reporting.stats import segments as usage_segments
from restante.session import Session
from restante.storage.ids import not_self_test
from restante.storage.tables.accounts import tenant
from restante.storage.transaction import Database

TENANTS_PER_BATCH = 100
SEGMENTS_PER_QUERY = 50
ROWS_PER_QUERY = 2_000
MAX_CHANGED_ROWS = 500_000
"""The rows of changed segments that one pass reads for a tenant. The rest waits for the next."""
LARGE_SEGMENT_ROWS = 25_000
"""A segment that cannot be divided skips one pass for each multiple of this number of rows."""
RECHECK_BYTES = 4 * 1024**2
"""How much of a tenant's unchanged data one pass reads."""
URGENT_RECHECK_BYTES = 256 * 1024**2
"""The same, for a tenant that has used `URGENT_SHARE` of its quota."""
URGENT_SHARE = 0.8
ROW_BYTES = 512
"""The size of a value that takes about as long to read as one more row."""


class _Measured(NamedTuple):
    """A segment's size, with its version and the number of the pass at that time."""

    version: object
    size: usage_segments.Size
    pass_number: int


class _StoredUsage(NamedTuple):
    """The columns of a tenant's row that the meter uses."""

    quota_limits: str | None
    quota_usage: str | None
    claims_stopped: bool

    def is_nearly_full(self, quota: Quota) -> bool:
        limit, used = decode_limits(self.quota_limits)[quota], decode_amounts(self.quota_usage)
        return limit is not None and used.get(quota, 0) >= URGENT_SHARE * limit


class UsageMeter:
    """Measures the usage of all tenants in small transactions. Any number of copies can run."""

    def __init__(self, database: Database) -> None:
        self._database = database
        self._measured: dict[usage_segments.SegmentKey, _Measured] = {}
        self._pass_number = 0
        self.needs_pass = True
        """Whether the last pass found a changed segment that must wait, or a nearly full tenant."""

    def measure(self, should_stop: Callable[[], bool] = lambda: False) -> dict[str, int]:
        """Run one pass. Return the numbers of segments that it measured and of tenants that changed."""
        self._pass_number += 1
        self.needs_pass = False
        segments: dict[bytes, list[usage_segments.Segment]] = defaultdict(list)
        for segment in self._list_segments():
            segments[segment.tenant_id].append(segment)
        self._measured = {
            segment.key: measured
            for listed in segments.values()
            for segment in listed
            if (measured := self._measured.get(segment.key)) is not None
        }
        counts = Counter(segments=0, tenants=0)
        after = b""
        while not should_stop():
            tenants = self._database.run(partial(_list_tenants, after=after))
            due = [s for t, quotas in tenants.items() for s in self._choose(segments[t], quotas)]
            self._measure_segments(due, should_stop)
            counts["segments"] += len(due)
            counts["tenants"] += self._save_usage(tenants, segments) if tenants else 0
            if len(tenants) < TENANTS_PER_BATCH:
                break
            after = max(tenants)
        return dict(counts)

    def _list_segments(self) -> Iterator[usage_segments.Segment]:
        for listing in usage_segments.LISTINGS:
            after: bytes | None = b""
            while after is not None:
                batch, after = self._database.run(partial(listing, after=after))
                yield from batch

    def _choose(
        self, segments: Sequence[usage_segments.Segment], quotas: _StoredUsage
    ) -> Iterator[usage_segments.Segment]:
        """Yield the segments of one tenant that this pass measures."""
        is_urgent = quotas.is_nearly_full(Quota.STORED_BYTES)
        # A refused publish wakes no job, so a full tenant must not depend on another wake.
        self.needs_pass |= is_urgent or quotas.is_nearly_full(Quota.PENDING_EVENTS)
        row_budget = MAX_CHANGED_ROWS
        byte_budget = URGENT_RECHECK_BYTES if is_urgent else RECHECK_BYTES
        never = _Measured(None, usage_segments.Size(), 0)
        for segment in sorted(segments, key=lambda s: self._measured.get(s.key, never).pass_number):
            measured = self._measured.get(segment.key, never)
            size, age = measured.size, self._pass_number - measured.pass_number
            is_changed = measured.version != segment.version
            is_early = age <= size.rows // LARGE_SEGMENT_ROWS
            self.needs_pass |= is_changed and (is_early or row_budget <= 0)
            if is_early:
                continue
            if is_changed:
                if row_budget > 0:
                    row_budget -= segment.rows
                    yield segment
            elif size.bytes and byte_budget > 0:  # An empty segment cannot shrink.
                byte_budget -= size.bytes + ROW_BYTES * size.rows
                yield segment

    def _measure_segments(
        self, due: Sequence[usage_segments.Segment], should_stop: Callable[[], bool]
    ) -> None:
        for kind in usage_segments.SEGMENT_KINDS:
            for batch in _split([segment for segment in due if segment.key.kind is kind]):
                if should_stop():
                    return
                keys = [segment.key for segment in batch]
                sizes = self._database.run(partial(usage_segments.measure_segments, keys=keys))
                for segment in batch:
                    size = sizes[segment.key]
                    self._measured[segment.key] = _Measured(
                        segment.version, size, self._pass_number
                    )

    def _save_usage(
        self,
        tenants: Mapping[bytes, _StoredUsage],
        segments: Mapping[bytes, Sequence[usage_segments.Segment]],
    ) -> int:
        """Store the usage of those tenants for which it has changed, and return their number."""
        counted = self._database.run(partial(_count_all_objects, tenant_ids=list(tenants)))
        changed = 0
        for tenant_id, quotas in tenants.items():
            usage = {quota: amounts.get(tenant_id, 0) for quota, amounts in counted.items()}
            usage[Quota.PENDING_EVENTS] = sum(segment.pending for segment in segments[tenant_id])
            measured = [self._measured.get(segment.key) for segment in segments[tenant_id]]
            sizes = [each.size for each in measured if each is not None]
            usage[Quota.STORED_BYTES] = sum(size.bytes for size in sizes)
            stopped = is_output_excessive(
                sum(size.output for size in sizes), decode_limits(quotas.quota_limits)
            )
            if None in measured:  # After a restart, a large tenant takes several passes.
                before = decode_amounts(quotas.quota_usage).get(Quota.STORED_BYTES, 0)
                usage[Quota.STORED_BYTES] = max(usage[Quota.STORED_BYTES], before)
            new = _StoredUsage(quotas.quota_limits, encode_amounts(usage), stopped)
            if new != quotas:
                self._database.run(partial(_write_usage, tenant_id=tenant_id, usage=new))
                changed += 1
        return changed


@dataclass(frozen=True, slots=True)
class QuotaUse:
    """A tenant's usage of one quota. A `limit` of None means no limit."""

    tenant_id: bytes
    quota: Quota
    used: int
    limit: int | None

    @property
    def share(self) -> float:
        """The used part of the limit, where 1 is all of it."""
        return 0.0 if self.limit is None else self.used / max(self.limit, 1)


def list_measured_usage(session: Session) -> list[QuotaUse]:
    """Return the last measured usage of all tenants, without the quotas that count per process."""
    found = []
    for tenant_id, stored_limits, stored_usage, _ in session.execute(_TENANTS):
        limits, usage = decode_limits(stored_limits), decode_amounts(stored_usage)
        found += [
            QuotaUse(tenant_id, quota, usage.get(quota, 0), limit)
            for quota, limit in limits.items()
            if quota not in PER_PROCESS
        ]
    return found


def _split(segments: Sequence[usage_segments.Segment]) -> Iterator[list[usage_segments.Segment]]:
    """Divide segments into batches that one query can measure quickly."""
    batch: list[usage_segments.Segment] = []
    rows = 0
    for segment in segments:
        if batch and (len(batch) == SEGMENTS_PER_QUERY or rows + segment.rows > ROWS_PER_QUERY):
            yield batch
            batch, rows = [], 0
        batch.append(segment)
        rows += segment.rows
    if batch:
        yield batch


def _list_tenants(session: Session, after: bytes) -> dict[bytes, _StoredUsage]:
    query = _TENANTS.where(tenant.c.tenant_id > after).limit(TENANTS_PER_BATCH)
    return {row[0]: _StoredUsage(*row[1:]) for row in session.execute(query)}


def _count_all_objects(
    session: Session, tenant_ids: Sequence[bytes]
) -> dict[str, dict[bytes, int]]:
    return {quota: count_objects(session, quota, tenant_ids) for quota in COUNT_QUOTAS}


def _write_usage(session: Session, tenant_id: bytes, usage: _StoredUsage) -> None:
    session.execute(
        update(tenant)
        .where(tenant.c.tenant_id == tenant_id)
        .values(quota_usage=usage.quota_usage, claims_stopped=usage.claims_stopped)
    )


_TENANTS = (
    select(tenant.c.tenant_id, tenant.c.quota_limits, tenant.c.quota_usage, tenant.c.claims_stopped)
    .where(not_self_test(tenant.c.tenant_id))
    .order_by(tenant.c.tenant_id)
)
