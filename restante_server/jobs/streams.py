"""Heartbeats: before each, the right to listen is checked anew, for all streams due by one question."""

from __future__ import annotations

import random
import time
from collections.abc import Mapping, Sequence
from contextlib import suppress
from typing import Generic

from sqlalchemy.exc import SQLAlchemyError

from restante.auth.access_tokens import Claims
from restante.auth.authenticator import may_read
from restante.auth.login.sessions import Watcher, may_watch
from restante.errors import RestanteError
from restante.notifications import registry
from restante.notifications.console_feed import ALL, Changes, Topic, ring_watchers
from restante.notifications.notify import Ring
from restante.notifications.presence import Notes
from restante.notifications.registry import Opened
from restante.notifications.streams import End, Pass, Stream, Streams
from restante.stats.samples import SLOT_SECONDS
from restante.storage.ids import new_id
from restante.storage.transaction import Database, Session
from restante_server.jobs.base import Service

# MERGED workers/heartbeat

MOST_UNCHECKED = 3
"""At the third heartbeat in a row that could not be checked a stream ends instead."""
MOST_CHECKED = 1_000
FEW = 200
SLICES = 4
"""More than a few streams are gone through in slices, so that no call waits for all of them."""
LOOKS_APART = 5
"""A closed connection is noticed within so many rounds."""
EARLY = 1 / 30
"""Who is due within this share of a heartbeat is checked with one who is due now: so a process asks
thirty times a heartbeat at most, whatever the number of its streams."""
AT_ONCE, BETWEEN_SECONDS = 20, 0.001
"""So many frames are written before calls have their turn."""


class Beats(Service, Generic[Pass]):
    """Beats for the streams of a process; ends those that may no longer listen or are too old."""

    def __init__(self, database: Database, streams: Streams[Pass]) -> None:
        super().__init__()
        self._database = database
        self._streams = streams
        self._turn = 0
        self.pause_seconds = min(1.0, streams.heartbeat_seconds / 5) / SLICES

    def allowed(self, session: Session, standing: set[Pass]) -> Mapping[Pass, frozenset[bytes]]:
        """For what each may listen now; nothing at all: it ends."""
        raise NotImplementedError

    def checked(self, stream: Stream[Pass]) -> None:
        """A stream goes on."""

    def run_once(self) -> Mapping[str, int]:
        now = self._streams.clock()
        is_time = False
        some = self._streams.all()
        slices = SLICES if len(some) > FEW else 1
        look, start = divmod(self._turn, slices)
        self._turn = (self._turn + 1) % (slices * LOOKS_APART)
        for index, stream in enumerate(some[start::slices]):
            if index % LOOKS_APART == look and stream.line is not None and stream.line.is_gone():
                stream.line.hang_up()
                stream.beat()  # which fails
            elif stream.ending is None and stream.ends_at <= now:
                stream.end(stream.ends_by)
            elif stream.ending is not None or stream.beating:
                self._hurry(stream, now)
            elif stream.beat_at <= now:
                is_time = True
        soon = now + self._streams.heartbeat_seconds * EARLY
        near = [stream for stream in some if stream.beat_at <= soon] if is_time else []
        due = [stream for stream in near if stream.ending is None and not stream.beating]
        revoked = 0
        for first in range(0, len(due), MOST_CHECKED):
            revoked += self._beat(due[first : first + MOST_CHECKED])
        return {"beats": len(due) - revoked, "revoked": revoked}

    def _beat(self, streams: Sequence[Stream[Pass]]) -> int:
        standing = {stream.standing for stream in streams}
        try:
            allowed = self._database.run(lambda session: self.allowed(session, standing))
        except (RestanteError, SQLAlchemyError):
            self._beat_unchecked(streams)
            return 0
        revoked = 0
        now = self._streams.clock()
        for number, stream in enumerate(streams, 1):
            if number % AT_ONCE == 0:
                time.sleep(BETWEEN_SECONDS)
            stream.unchecked = 0
            project_ids = allowed[stream.standing]
            if not project_ids:
                stream.end(End.REVOKED)
                revoked += 1
                continue
            if project_ids != stream.project_ids:
                stream.project_ids = project_ids
            self.checked(stream)
            self._next(stream, now)
        return revoked

    def _beat_unchecked(self, streams: Sequence[Stream[Pass]]) -> None:
        """Who is revoked in a database that this process alone cannot reach, listens on for a while."""
        now = self._streams.clock()
        for stream in streams:
            stream.unchecked += 1
            if stream.unchecked >= MOST_UNCHECKED:
                stream.end(End.LIFETIME)
            else:
                self._next(stream, now)

    def _next(self, stream: Stream[Pass], now: float) -> None:
        # a little early, since a stream must not be older than one heartbeat when it is checked
        length = self._streams.heartbeat_seconds
        stream.beat_at = now + length * random.uniform(0.75, 0.9)  # noqa: S311 - jitter
        stream.beat()

    def _hurry(self, stream: Stream[Pass], now: float) -> None:
        """Cut off a writer that has not taken its last frame for a heartbeat after the next was due."""
        if now > stream.beat_at + self._streams.heartbeat_seconds and stream.line is not None:
            stream.line.hang_up()


class Heartbeat(Beats[Claims]):
    """Those of agents."""

    name = "heartbeat"

    def __init__(self, database: Database, streams: Streams[Claims], notes: Notes) -> None:
        super().__init__(database, streams)
        self._notes = notes

    def allowed(self, session: Session, standing: set[Claims]) -> dict[Claims, frozenset[bytes]]:
        return may_read(session, standing)

    def checked(self, stream: Stream[Claims]) -> None:
        self._notes.note(stream.recipient_id)


# MERGED workers/registrar
# Keeps the rows that tell other processes which streams are open here.

SEEN_EVERY = 5


class Registrar(Service):
    """Writes openings and closings of a second together; closes a ninth stream of an agent."""

    name = "registrar"

    def __init__(self, database: Database, streams: Streams[Claims]) -> None:
        super().__init__()
        self.node_id = new_id()
        self._database = database
        self._streams = streams
        self._registered: set[bytes] = set()
        self._is_unsure = True
        self._turn = 0

    def run_once(self) -> Mapping[str, int]:
        closed_elsewhere = 0
        if self._turn % SEEN_EVERY == 0:
            count = self._database.run(lambda session: registry.is_seen(session, self.node_id))
            if count is None:
                self._is_unsure = True  # taken for dead, and forgotten
            elif count < len(self._registered):
                closed_elsewhere = self._close_deleted()
        self._turn += 1
        opened, closed = self._streams.changes()
        try:
            if self._is_unsure:
                self._write_all()
            else:
                self._write(opened, closed)
        except (RestanteError, SQLAlchemyError):
            self._is_unsure = True  # it may have been written all the same
            raise
        surplus = self._take_surplus(opened) if opened else 0
        return {
            "opened": len(opened),
            "closed": len(closed),
            "replaced": surplus + closed_elsewhere,
        }

    def finish(self) -> None:
        # where it fails, whoever finds the row old removes it
        with suppress(RestanteError, SQLAlchemyError):
            self._database.run(lambda session: registry.leave(session, self.node_id))

    def _write(self, opened: list[Stream[Claims]], closed: list[bytes]) -> None:
        if not opened and not closed:
            return
        rows = self._rows(opened)
        self._database.run(
            lambda session: registry.write_changes(session, self.node_id, rows, closed)
        )
        self._registered.update(row.stream_id for row in rows)
        self._registered.difference_update(closed)

    def _write_all(self) -> None:
        rows = self._rows(self._streams.all())
        self._database.run(lambda session: registry.write_all(session, self.node_id, rows))
        self._registered = {row.stream_id for row in rows}
        self._is_unsure = False

    def _rows(self, streams: list[Stream[Claims]]) -> list[Opened]:
        now = self._streams.clock()
        return [Opened(s.stream_id, s.recipient_id, now - s.opened_at) for s in streams]

    def _take_surplus(self, opened: list[Stream[Claims]]) -> int:
        recipients = {stream.recipient_id for stream in opened}
        gone = self._database.run(lambda session: registry.take_surplus(session, recipients))
        return self._replace(gone)

    def _close_deleted(self) -> int:
        left = self._database.run(lambda session: registry.registered(session, self.node_id))
        return self._replace(self._registered - left)

    def _replace(self, stream_ids: list[bytes] | set[bytes]) -> int:
        replaced = 0
        for stream_id in stream_ids:
            self._registered.discard(stream_id)
            stream = self._streams.get(stream_id)
            if stream is not None and stream.ending is None:
                stream.end(End.REPLACED)
                replaced += 1
        return replaced


# MERGED workers/watching
# Keeps the streams of operators: what changed is said once a second, who may watch checked at each beat.


class WatchBeats(Beats[Watcher]):
    """Ends a stream whose session is over, or whose operator has another role."""

    name = "watch_beats"

    def allowed(
        self, session: Session, standing: set[Watcher]
    ) -> Mapping[Watcher, frozenset[bytes]]:
        may = may_watch(session, standing)
        return {one: ALL if one in may else frozenset() for one in standing}


class Watching(Service):
    """Rings for what this process changed, a transaction a pass where there is any; and with each sample."""

    name = "watching"
    pause_seconds = 1.0

    def __init__(self, database: Database, changes: Changes, watches: Streams[Watcher]) -> None:
        super().__init__()
        self._database = database
        self._changes = changes
        self._watches = watches
        self._turn = 0

    def run_once(self) -> Mapping[str, int]:
        noted = self._changes.take()
        rung = self._database.run(lambda session: ring_watchers(session, noted)) if noted else 0
        self._watches.changes()  # nobody registers them: what came and went is forgotten
        self._turn = (self._turn + 1) % SLOT_SECONDS
        by_time = 0
        if self._turn == 0:
            places = {watch.recipient_id for watch in self._watches.all()}
            rings = [Ring(place, Topic.FIGURES.id) for place in sorted(places)]
            by_time = self._watches.hub.hear_many(rings)
        return {"rung": rung, "by_time": by_time}
