"""Helpers that kill a forked process with SIGKILL just before or after a COMMIT."""

from __future__ import annotations

import os
import signal
from collections import Counter
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from enum import StrEnum
from itertools import count
from typing import Any

from sqlalchemy import Engine, delete, insert, text

from restante.models import metadata
from restante.models.types import without_conversion
from restante.storage.transaction import Database
from tests.restante.snapshot import Rows, changed_rows
from tests.support.waiting import wait_until

TIMEOUT_SECONDS = 60
"""The timeout for the forked process. Reaching it fails the test."""


class Moment(StrEnum):
    """Where in a commit a process dies."""

    BEFORE = "before"
    AFTER = "after"


def die_in_commit(
    act: Callable[[], object], engines: list[Engine], moment: Moment, number: int
) -> None:
    """Run `act` in a fork that is killed at a commit on `engines[0]`, counted from 1.

    Pass every open engine, because connections must be closed before forking.
    """
    for engine in engines:
        engine.dispose()
    pid = os.fork()
    if pid == 0:
        _act_and_die(act, engines[0], moment, number)
    _, status = os.waitpid(pid, 0)
    assert os.WIFSIGNALED(status), f"it ended by itself: {os.waitstatus_to_exitcode(status)}"
    assert os.WTERMSIG(status) == signal.SIGKILL
    if engines[0].dialect.name != "sqlite":
        wait_until(lambda: _is_alone(engines[0]), "the server has let the dead one's locks go")


def _act_and_die(act: Callable[[], object], engine: Engine, moment: Moment, number: int) -> None:
    """Never returns."""
    signal.signal(signal.SIGALRM, signal.SIG_DFL)
    signal.alarm(TIMEOUT_SECONDS)
    commit: Callable[[Any], None] = engine.dialect.do_commit
    numbers = count(1)

    def killed(connection: Any) -> None:
        is_fatal = next(numbers) == number
        if moment is Moment.AFTER or not is_fatal:
            commit(connection)
        if is_fatal:
            os.kill(os.getpid(), signal.SIGKILL)

    vars(engine.dialect)["do_commit"] = killed
    try:
        act()
    finally:
        os._exit(1)


def _is_alone(engine: Engine) -> bool:
    """Return whether this is the only connection to the database."""
    others = text(
        "SELECT COUNT(*) FROM information_schema.processlist "
        "WHERE db = DATABASE() AND id <> CONNECTION_ID()"
    )
    with engine.connect() as connection:
        return connection.execute(others).scalar() == 0


@contextmanager
def counted_commits(engine: Engine) -> Iterator[list[None]]:
    """Yield a list that gets one item per commit."""
    seen: list[None] = []
    commit: Callable[[Any], None] = engine.dialect.do_commit

    def counted(connection: Any) -> None:
        seen.append(None)
        commit(connection)

    vars(engine.dialect)["do_commit"] = counted
    yield seen
    del vars(engine.dialect)["do_commit"]


def count_changes(before: Rows, after: Rows) -> Counter[tuple[str, str]]:
    """Count inserted, deleted and changed rows per table."""
    changes: Counter[tuple[str, str]] = Counter()
    for key in changed_rows(before, after):
        options = "came" if key not in before else "went" if key not in after else "changed"
        changes[key[0], options] += 1
    return changes


def restore_snapshot(database: Database, rows: Rows, now: Rows) -> None:
    """Restore the snapshot `rows`, given the current snapshot `now`."""
    changed = changed_rows(rows, now)

    def work(session: Any) -> None:
        for name, key in changed:
            table = metadata.tables[name]
            named = zip(table.primary_key, key, strict=True)
            session.execute(delete(table).where(*(c == v for c, v in named)))
        for name, key in changed & rows.keys():
            table = metadata.tables[name]
            row = dict(zip(table.c.keys(), rows[name, key], strict=True))
            session.execute(insert(without_conversion(table)), row)

    database.run(work)
