"""Count refused deliveries, without letting a flood of them cause a flood of writes.

Anyone who knows a source's URL can cause a refusal. Normally each one is written before its
response, so that the console shows it at once. Beyond a small rate, refusals are added up in memory
and a background job writes the sums. A crash can lose the sums of the last second.
"""

from __future__ import annotations

import logging
import threading
from collections.abc import Mapping
from typing import NamedTuple

from sqlalchemy.exc import SQLAlchemyError
from sqlalchemy.orm import Session

from restante.auth.rate_limits import RateLimiter
from restante.errors import RateLimited, RestanteError
from restante.models.sources import Outcome
from restante.sources.counts import add_count
from restante.storage.transaction import Database

log = logging.getLogger("restante.sources")

BURST_WRITES = 20
"""The refusals of one source and cause that a process writes at once. Then it is one a second."""

_CountKey = tuple[bytes, Outcome]


class _Unsaved(NamedTuple):
    deliveries: int
    last_detail: str


class RefusalCounter:
    """The refusals that this process has not written yet, by source and cause."""

    def __init__(self) -> None:
        self._writes = RateLimiter(1, burst_seconds=BURST_WRITES)
        self._lock = threading.Lock()
        self._unsaved: dict[_CountKey, _Unsaved] = {}

    def record(self, database: Database, source_id: bytes, cause: Outcome, detail: str) -> None:
        """Count a refusal of a source that exists. If the write fails, `save` repeats it later."""
        refusal = {(source_id, cause): _Unsaved(1, detail)}
        try:
            self._writes.acquire(source_id + cause.encode())
        except RateLimited:
            self._keep(refusal)
            return
        try:
            self._write(database, refusal)
        except (RestanteError, SQLAlchemyError) as error:
            log.warning(
                "Could not count a refused webhook delivery yet.",
                extra={"tag": "refusal_not_counted", "cause": type(error).__name__},
            )

    def save(self, database: Database) -> int:
        """Write the sums that are in memory, and return how many counts changed."""
        with self._lock:
            unsaved, self._unsaved = self._unsaved, {}
        if unsaved:
            self._write(database, unsaved)
        return len(unsaved)

    def _write(self, database: Database, refusals: Mapping[_CountKey, _Unsaved]) -> None:
        def add_counts(session: Session) -> None:
            for (source_id, cause), (deliveries, detail) in sorted(refusals.items()):
                add_count(session, source_id, cause, detail, deliveries)

        try:
            database.run(add_counts)
        except BaseException:
            self._keep(refusals)
            raise

    def _keep(self, refusals: Mapping[_CountKey, _Unsaved]) -> None:
        with self._lock:
            for key, (deliveries, detail) in refusals.items():
                earlier = self._unsaved[key].deliveries if key in self._unsaved else 0
                self._unsaved[key] = _Unsaved(earlier + deliveries, detail)
