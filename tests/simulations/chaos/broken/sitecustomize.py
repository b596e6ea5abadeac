"""Inject a deliberate bug into any server that has this directory on its path.

CHAOS_BROKEN selects the bug. Its module is patched on import, so the import order does not change.
This file also shortens the leases of webhooks, and fixes `time.sleep` under libfaketime.
"""

from __future__ import annotations

import importlib.util
import os
import select
import sys
import time
from collections.abc import Callable
from copy import copy
from datetime import timedelta
from types import ModuleType, SimpleNamespace
from typing import Any

WINDOW_SECONDS = 0.3
"""How long the injected race window stays open."""


def no_fence(lifecycle: Any) -> None:
    """Accept any generation for a claimed event. The transition table rejects the other states."""
    real, claimed = lifecycle.check_fence, lifecycle.State.CLAIMED
    lifecycle.check_fence = lambda row, *args: None if row.state == claimed else real(row, *args)


def commit_before_event(requests: Any) -> None:
    """Commit the idempotency key first and the events in a later transaction."""
    write = requests.write_batches

    def write_afterwards(session: Any, batches: Any, inboxes: Any) -> None:
        from restante.storage.transaction import TransactionState, after_commit  # noqa: PLC0415

        engine, info = session._engine, {**session.info, TransactionState: TransactionState()}

        def second() -> None:
            time.sleep(WINDOW_SECONDS)
            another = type(session)(engine, info)
            try:
                write(another, batches, requests.lock_inboxes(another, inboxes))
                another.commit()
            finally:
                another.close()

        after_commit(session, second)

    requests.write_batches = write_afterwards


def expire_without_recheck(timers: Any) -> None:
    """Expire events that were due earlier, without checking them again."""
    locks, rows = timers.locks, timers.locks.rows
    event_id = locks.InboxEvent.event_id
    query = rows.join_content(rows.select_by_event_id(*locks._COLUMNS))

    def lock_late(session: Any, events: Any, *, skip_locked: bool) -> Any:
        listed = query.where(event_id.in_([e.event_id for e in events]))
        earlier = session.execute(listed).all()
        time.sleep(WINDOW_SECONDS)
        locked = locks.lock_rows(session, events, skip_locked=skip_locked)
        return {row.event_id: locks.LockedEvent(*row) for row in earlier if row.event_id in locked}

    timers.locks = SimpleNamespace(**vars(locks) | {"lock_rows": lock_late})


def late_oldest_cursor(jobs: Any) -> None:
    """Archive rows first and advance the oldest cursor afterwards."""
    advance_oldest_cursor, archive = jobs.retention.advance_oldest_cursor, jobs.retention.archive

    def archive_inbox(job: Any, recipient_id: bytes) -> tuple[int, bool]:
        from sqlalchemy import select, update  # noqa: PLC0415 - not before the server wants it

        from restante.models.inbox import Inbox  # noqa: PLC0415 - likewise

        inbox = Inbox.__table__
        of_it = inbox.c.recipient_id == recipient_id

        def purge(session: Any) -> tuple[int | None, int]:
            held = select(inbox.c.oldest_cursor).where(of_it)
            was = session.execute(held).scalar_one()
            floor = advance_oldest_cursor(session, recipient_id)
            moved = archive(session, recipient_id)
            session.execute(update(inbox).where(of_it).values(oldest_cursor=was))
            return floor, moved

        def raise_late(session: Any) -> None:
            session.execute(update(inbox).where(of_it).values(oldest_cursor=floor))

        floor, moved = job.database.run(purge)
        if floor is not None:
            time.sleep(WINDOW_SECONDS)
            job.database.run(raise_late)
        return moved, True

    jobs._archive_inbox = archive_inbox


def stale_ordering_keys(requests: Any) -> None:
    """Each request of a group sees the ordering keys as they were before the group."""
    from restante.inbox.state import ordering  # noqa: PLC0415 - not before the server wants it

    lock_keys, write = ordering.lock_or_create_keys, requests.write_batches

    def as_first_read(session: Any, key_ids: Any) -> Any:
        first_read = session.info.setdefault("first_read", {})
        keys = lock_keys(session, key_ids)
        return {name: copy(first_read.setdefault(name, key)) for name, key in keys.items()}

    def write_each(session: Any, batches: Any, inboxes: Any) -> None:
        for batch in batches:
            write(session, [batch], requests.lock_inboxes(session, inboxes))

    ordering.lock_or_create_keys, requests.write_batches = as_first_read, write_each


def resume_after_takeover(resume: Any) -> None:
    """Resume an event although another consumer has claimed it since, or still holds it."""
    from restante.inbox.events.lookup import StoredRow, get_event  # noqa: PLC0415 - as above
    from restante.lifecycle import TRANSITIONS, State, Trigger  # noqa: PLC0415 - as above

    resolve, allowed = resume._resolve_lapse, TRANSITIONS[Trigger.RESUME]

    def ignore_later_claims(session: Any, claim: Any, lapse: Any, *more: Any, **named: Any) -> Any:
        TRANSITIONS[Trigger.RESUME] = allowed._replace(sources=(*allowed.sources, State.CLAIMED))
        newest = get_event(session, lapse.event_id, StoredRow).row.claim_generation
        return resolve(session, claim, lapse._replace(generation=newest), *more, **named)

    resume._resolve_lapse = ignore_later_claims


def refund_failed_runs(resume: Any) -> None:
    """Return the attempt of every lapse, although the worker says that its handler has failed."""
    describe = resume.ClaimRuns
    resume.ClaimRuns = lambda held, *_: describe(held)


def no_lost_commit_check(lost_commits: Any) -> None:
    """Keep serving a database that has lost commits."""
    lost_commits.LostCommitCheck.verify = lambda *_: None


BROKEN = {
    "no_lost_commit_check": ("restante.storage.mysql.lost_commits", no_lost_commit_check),
    "stale_ordering_keys": ("restante.inbox.publishing.publish", stale_ordering_keys),
    "refund_failed_runs": ("restante.inbox.leasing.resume", refund_failed_runs),
    "resume_after_takeover": ("restante.inbox.leasing.resume", resume_after_takeover),
    "no_fence": ("restante.lifecycle", no_fence),
    "commit_before_event": ("restante.inbox.publishing.publish", commit_before_event),
    "expire_without_recheck": ("restante.inbox.state.timers", expire_without_recheck),
    "late_oldest_cursor": ("restante_server.jobs.retention", late_oldest_cursor),
}


def shorten_webhook_waits(exchange: Any) -> None:
    """Let another server take over after seconds instead of a minute, and retry after one."""
    exchange.settling.EVENT_LEASE_SECONDS = exchange.settling.HOLD_MARGIN_SECONDS = 5
    exchange.pacing.WAITS_SECONDS = (1,)
    exchange.pacing.MAX_DELAY_SECONDS = 1
    exchange.scheduler.LEASE_DURATION = timedelta(seconds=5)


class PatchingFinder:
    """An import hook that patches one module after it loads."""

    def __init__(self, module: str, patch: Callable[[Any], None]) -> None:
        self._module, self._patch = module, patch

    def find_spec(self, name: str, path: object = None, target: ModuleType | None = None) -> Any:
        if name != self._module:
            return None
        sys.meta_path.remove(self)
        spec = importlib.util.find_spec(name)
        assert spec is not None
        loader: Any = spec.loader
        load = loader.exec_module

        def load_and_patch(module: ModuleType) -> None:
            load(module)
            self._patch(module)

        loader.exec_module = load_and_patch
        return spec


def sleep(seconds: float) -> None:
    """Replace `time.sleep`, whose absolute monotonic deadline fails under libfaketime (EINVAL)."""
    select.select((), (), (), seconds)


if "FAKETIME" in os.environ:
    time.sleep = sleep
if wanted := os.environ.get("CHAOS_BROKEN"):
    sys.meta_path.insert(0, PatchingFinder(*BROKEN[wanted]))
if "CHAOS_WEBHOOKS" in os.environ:
    sys.meta_path.insert(
        0, PatchingFinder("restante.callbacks.delivery.exchange", shorten_webhook_waits)
    )
