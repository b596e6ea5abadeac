"""When a server was told to commit, by its own general log: nothing is put into the product to time it."""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from contextlib import contextmanager
from typing import Any

from tests.support.servers import Server

# a CSV table: its rows come in the order in which they were written
LOGGED = (
    "SELECT UNIX_TIMESTAMP(event_time), thread_id, CAST(LEFT(argument, 40) AS BINARY)"
    " FROM mysql.general_log"
)


@contextmanager
def publishes_committed(server: Server) -> Iterator[list[float]]:
    """Once the block has ended: when the COMMIT of each publish in it arrived, in Unix seconds."""
    found: list[float] = []
    server.execute("TRUNCATE mysql.general_log")
    server.execute("SET GLOBAL log_output = 'TABLE', GLOBAL general_log = ON")
    try:
        yield found
    finally:
        server.execute("SET GLOBAL general_log = OFF")
    found += commits_of_publishes(server.execute(LOGGED))


def commits_of_publishes(logged: Iterable[tuple[Any, ...]]) -> Iterator[float]:
    """Of rows (time, connection, statement) the time of each COMMIT whose transaction wrote an event."""
    publishing = set()
    for at, connection, statement in logged:
        if statement.startswith(b"INSERT INTO restante_agent_inbox "):
            publishing.add(connection)
        elif connection in publishing and statement in (b"COMMIT", b"ROLLBACK"):
            publishing.remove(connection)
            if statement == b"COMMIT":
                yield float(at)
