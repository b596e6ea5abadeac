"""Assertions that a rejected request changes nothing except the audit log."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass, field
from typing import Any

from sqlalchemy import func, select

from restante.models.audit import AuditEntry
from tests.restante.snapshot import Rows, changed_rows, snapshot
from tests.support.world import World

MAY_CHANGE = {"restante_audit_entry", "restante_audit_chain"}


@dataclass
class ChangeWatcher:
    """Tracks changes to database rows between requests."""

    world: World
    rows: Rows = field(init=False)

    def __post_init__(self) -> None:
        self.rows = self._rows()

    @contextmanager
    def nothing_changes(self, what: object, *, but: frozenset[str] = frozenset()) -> Iterator[None]:
        """Assert that only the audit tables and the tables in `but` change."""
        yield
        now = self._rows()
        changed = {table for table, _ in changed_rows(self.rows, now)} - but
        assert changed == set(), what
        self.rows = now

    @contextmanager
    def audits(self, number: int, what: object) -> Iterator[None]:
        """Start a new window for repeats and assert that `number` audit entries are added."""
        self.world.state.audit_repeats.end_window(self.world.state.database)
        before = self._entries()
        yield
        assert self._entries() - before == number, what

    def _entries(self) -> int:
        count: int = self.world.state.database.run(
            lambda s: s.execute(select(func.count()).select_from(AuditEntry)).scalar()
        )
        return count

    def _rows(self) -> Rows:
        found = snapshot(self.world.state.database)
        return {key: row for key, row in found.items() if key[0] not in MAY_CHANGE}


def comparable_problem(response: Any) -> dict[str, Any]:
    """Return a problem response without the fields that depend on the request."""
    members = {"status": response.status_code, **response.json}
    members.pop("instance", None)
    members.pop("request_id", None)
    members.pop("recipients", None)
    return members
