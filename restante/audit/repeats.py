"""Summarize repeated audit entries, so that no stranger or client can flood the permanent log.

Within a window of ten minutes, an entry is held back if it was already written (a refusal once, a
change three times), or if too many similar entries were. At the end of the window, one summary
gives the number of such entries and the details of the last. Changes by people are never held back,
and neither are distinct administrative changes by services.

Each process counts in memory, so that a flood causes no writes. A crash loses only the summaries.
"""

from __future__ import annotations

import threading
import time
from collections import Counter
from collections.abc import Hashable
from dataclasses import replace
from typing import NamedTuple

from restante.audit.chain import append_entries
from restante.audit.entries import Action, ActorKind, AuditOutcome, NewAuditEntry
from restante.egress.addresses import get_network
from restante.storage.transaction import Database

WINDOW_SECONDS = 600
MAX_IDENTICAL_CHANGES = 3
MAX_SIMILAR_ENTRIES = 20
MAX_ANONYMOUS_ENTRIES = 10
"""The limit on similar refusals that all unverified callers share."""
MAX_COUNTERS = 20_000
"""A window ends early when it has this many counters."""
SUMMARIES_PER_TRANSACTION = 200

_TRUSTED_ACTORS = (ActorKind.MEMBER, ActorKind.COMMAND, ActorKind.APPLICATION)
_SELF_SERVICE_ACTIONS = (
    Action.SCHEDULE_CREATE,
    Action.SCHEDULE_UPDATE,
    Action.SCHEDULE_PAUSE,
    Action.SCHEDULE_RESUME,
    Action.SCHEDULE_DELETE,
    Action.TOKEN_REVOKE,
)


class _Allowance(NamedTuple):
    """The number of entries with one key that are written in a window."""

    key: Hashable
    limit: int


def _list_allowances(entry: NewAuditEntry) -> list[_Allowance]:
    """Return the allowances that an entry uses: for identical entries, then for similar ones."""
    actor, is_change = entry.audit.actor, entry.outcome is AuditOutcome.DONE
    # A reused refresh token ends its login, so each of those entries is a separate incident.
    if entry.action is Action.REFRESH_REUSE or (is_change and actor.kind in _TRUSTED_ACTORS):
        return []
    kind = (entry.tenant_id, entry.action, entry.outcome)
    identical = _Allowance(
        (kind, actor, get_network(entry.audit.address), entry.target, entry.reason),
        MAX_IDENTICAL_CHANGES if is_change else 1,
    )
    if not is_change and actor.kind is ActorKind.CLIENT:
        # A stranger chooses their name, their address and the details after a colon. The account
        # and the cause come from the server, so a flood hides no other account or cause.
        account = actor.id if entry.action is Action.REQUEST_REFUSE else entry.target
        cause = (entry.reason or "").partition(":")[0]
        return [identical, _Allowance((kind, account, cause), MAX_ANONYMOUS_ENTRIES)]
    is_self_service = (
        actor.kind is ActorKind.AGENT
        or entry.action in _SELF_SERVICE_ACTIONS
        or entry.target == actor.id
    )
    if is_change and not is_self_service:
        return [identical]
    return [identical, _Allowance((kind, actor), MAX_SIMILAR_ENTRIES)]


class RepeatSummarizer:
    """The audit entries that this process has written and held back in the current window."""

    def __init__(self) -> None:
        self._lock = threading.Lock()
        self._started_at = time.monotonic()
        self._written: Counter[_Allowance] = Counter()
        self._held: dict[_Allowance, tuple[int, NewAuditEntry]] = {}
        self._unsaved: list[NewAuditEntry] = []

    @property
    def is_due(self) -> bool:
        """Whether it is time to call `end_window`."""
        is_over = time.monotonic() - self._started_at >= WINDOW_SECONDS
        return is_over or len(self._written) >= MAX_COUNTERS or bool(self._unsaved)

    def is_repeat(self, entry: NewAuditEntry) -> bool:
        """Return whether an entry belongs in a summary instead of the log."""
        return any(self._written[each] >= each.limit for each in _list_allowances(entry))

    def count(self, entry: NewAuditEntry, *, written: bool) -> None:
        """Count an entry that was written or held back, after its transaction has committed."""
        allowances = _list_allowances(entry)
        with self._lock:
            if written:
                self._written.update(allowances)
                return
            key = allowances[0] if allowances[0] in self._written else allowances[-1]
            # Reinsert the key, so that the last summary about a target shows its last change.
            earlier, _ = self._held.pop(key, (0, entry))
            self._held[key] = (earlier + 1, entry)

    def end_window(self, database: Database) -> int:
        """Write the summaries and return their number. After a failure, the next call writes them."""
        with self._lock:
            held, self._held, self._written = self._held, {}, Counter()
            self._started_at = time.monotonic()
        for number, last in held.values():
            summary = f"{number} more like this in the last {WINDOW_SECONDS // 60} minutes"
            self._unsaved.append(
                replace(last, reason=f"{summary}: {last.reason}" if last.reason else summary)
            )
        total = len(self._unsaved)
        while self._unsaved:
            database.run(lambda s: append_entries(s, self._unsaved[:SUMMARIES_PER_TRANSACTION]))
            del self._unsaved[:SUMMARIES_PER_TRANSACTION]
        return total
