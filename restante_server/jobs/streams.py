"""Background jobs for the open SSE streams of agents.

The heartbeat job authorizes each stream again before its heartbeat, with one query for all due
streams. `StreamRegistryJob` records this process's streams for other processes.
"""

from __future__ import annotations

import random
import time
from collections.abc import Sequence
from contextlib import suppress

from sqlalchemy.exc import SQLAlchemyError

from restante.auth.access_tokens import Claims
from restante.auth.authenticator import reauthorize_streams
from restante.errors import RestanteError
from restante.notifications import registry
from restante.notifications.presence import PresenceBuffer
from restante.notifications.registry import StreamRegistration
from restante.notifications.streams import EndReason, OpenStreams, Stream
from restante.storage.ids import new_id
from restante.storage.transaction import Database
from restante_server.jobs.base import Job, JobResult

MAX_UNCHECKED_HEARTBEATS = 3
"""A stream ends when this many consecutive authorisation checks could not be run."""
MAX_STREAMS_PER_CHECK = 1_000
SLICING_THRESHOLD = 200
SLICES = 4
"""Above `SLICING_THRESHOLD` streams, a pass visits one slice of them, to avoid delaying requests."""
DISCONNECT_PROBE_ROUNDS = 5
"""A closed connection is detected within this many rounds over all streams."""
EARLY_CHECK_FRACTION = 1 / 30
"""Streams that are due within this fraction of the heartbeat interval are checked early.

A process therefore runs at most 30 checks per interval, however many streams it has.
"""
FRAMES_PER_YIELD, YIELD_SECONDS = 20, 0.001
"""The job sleeps briefly after this many frames, so that requests can run."""
LIVENESS_UPDATE_PASSES = 5


class AgentHeartbeatJob(Job):
    """A job that sends heartbeats, and ends streams that are too old or no longer authorised."""

    def __init__(
        self, database: Database, streams: OpenStreams[Claims], presence: PresenceBuffer
    ) -> None:
        super().__init__(database, "heartbeat", min(1.0, streams.heartbeat_seconds / 5) / SLICES)
        self._streams = streams
        self._presence = presence
        self._pass_number = 0

    def run_once(self) -> JobResult:
        now = self._streams.clock()
        any_due = False
        streams = self._streams.all()
        slices = SLICES if len(streams) > SLICING_THRESHOLD else 1
        probe_round, start = divmod(self._pass_number, slices)
        self._pass_number = (self._pass_number + 1) % (slices * DISCONNECT_PROBE_ROUNDS)
        for index, stream in enumerate(streams[start::slices]):
            if index % DISCONNECT_PROBE_ROUNDS == probe_round and stream.is_gone():
                stream.hang_up()
            elif stream.ending is None and stream.ends_at <= now:
                stream.end(stream.expiry_reason)
            elif stream.ending is not None or stream.heartbeat_pending:
                self._disconnect_if_stalled(stream, now)
            elif stream.heartbeat_at <= now:
                any_due = True
        if not any_due:
            return {"beats": 0, "revoked": 0}
        soon = now + self._streams.heartbeat_seconds * EARLY_CHECK_FRACTION
        nearly_due = (stream for stream in streams if stream.heartbeat_at <= soon)
        due = [s for s in nearly_due if s.ending is None and not s.heartbeat_pending]
        for stream in due:
            if stream.follows_task:
                self._beat_and_reschedule(stream, now)
        checked, revoked = [stream for stream in due if not stream.follows_task], 0
        for first in range(0, len(checked), MAX_STREAMS_PER_CHECK):
            revoked += self._check_and_beat(checked[first : first + MAX_STREAMS_PER_CHECK])
        return {"beats": len(due) - revoked, "revoked": revoked}

    def _check_and_beat(self, streams: Sequence[Stream[Claims]]) -> int:
        subscribers = {stream.subscriber for stream in streams}
        try:
            allowed = self.database.run(lambda session: reauthorize_streams(session, subscribers))
        except (RestanteError, SQLAlchemyError):
            self._beat_unchecked(streams)
            return 0
        revoked = 0
        now = self._streams.clock()
        for number, stream in enumerate(streams, 1):
            if number % FRAMES_PER_YIELD == 0:
                time.sleep(YIELD_SECONDS)
            stream.failed_checks = 0
            project_ids = allowed[stream.subscriber]
            if not project_ids:
                stream.end(EndReason.REVOKED)
                revoked += 1
                continue
            if project_ids != stream.project_ids:
                stream.project_ids = project_ids
            self._presence.record(stream.recipient_id, is_request=False)
            self._beat_and_reschedule(stream, now)
        return revoked

    def _beat_unchecked(self, streams: Sequence[Stream[Claims]]) -> None:
        """Send heartbeats while the database is unreachable. Revoked streams briefly stay open."""
        now = self._streams.clock()
        for stream in streams:
            stream.failed_checks += 1
            if stream.failed_checks >= MAX_UNCHECKED_HEARTBEATS:
                stream.end(EndReason.LIFETIME)
            else:
                self._beat_and_reschedule(stream, now)

    def _beat_and_reschedule(self, stream: Stream[Claims], now: float) -> None:
        # Schedule early, so that no stream goes unchecked for longer than one heartbeat interval.
        interval = self._streams.heartbeat_seconds
        stream.heartbeat_at = now + interval * random.uniform(0.75, 0.9)  # noqa: S311 - jitter
        stream.request_heartbeat()

    def _disconnect_if_stalled(self, stream: Stream[Claims], now: float) -> None:
        """Disconnect a client that is a whole heartbeat interval overdue in reading its last frame."""
        if (
            now > stream.heartbeat_at + self._streams.heartbeat_seconds
            and stream.connection is not None
        ):
            stream.connection.hang_up()


class StreamRegistryJob(Job):
    """A job that records opened and closed streams in the database once per second.

    It also closes streams when an agent has more than eight.
    """

    def __init__(self, database: Database, streams: OpenStreams[Claims]) -> None:
        super().__init__(database, "registrar", 1.0)
        self.node_id = new_id()
        self._streams = streams
        self._registered: set[bytes] = set()
        self._needs_full_write = True
        self._pass_number = 0

    def run_once(self) -> JobResult:
        closed_elsewhere = 0
        if self._pass_number % LIVENESS_UPDATE_PASSES == 0:
            count = self.database.run(
                lambda s: registry.record_heartbeat(s, self.node_id, count=bool(self._registered))
            )
            if count is None:
                # Another process considered this one dead and deleted its rows.
                self._needs_full_write = True
            elif count < len(self._registered):
                closed_elsewhere = self._close_deleted()
        self._pass_number += 1
        opened, closed = self._streams.take_changes()
        try:
            if self._needs_full_write:
                self._write_all()
            else:
                self._write(opened, closed)
        except (RestanteError, SQLAlchemyError):
            self._needs_full_write = True  # The write may have committed despite the error.
            raise
        surplus = self._close_surplus(opened) if opened else 0
        return {
            "opened": len(opened),
            "closed": len(closed),
            "replaced": surplus + closed_elsewhere,
        }

    def finish(self) -> None:
        # If this fails, another process deletes the row once it is stale.
        with suppress(RestanteError, SQLAlchemyError):
            self.database.run(lambda session: registry.remove_node(session, self.node_id))

    def _write(self, opened: list[Stream[Claims]], closed: list[bytes]) -> None:
        if not opened and not closed:
            return
        rows = self._build_rows(opened)
        self.database.run(
            lambda session: registry.write_changes(session, self.node_id, rows, closed)
        )
        self._registered.update(row.stream_id for row in rows)
        self._registered.difference_update(closed)

    def _write_all(self) -> None:
        rows = self._build_rows(self._streams.all())
        self.database.run(lambda session: registry.replace_streams(session, self.node_id, rows))
        self._registered = {row.stream_id for row in rows}
        self._needs_full_write = False

    def _build_rows(self, streams: list[Stream[Claims]]) -> list[StreamRegistration]:
        now = self._streams.clock()
        return [StreamRegistration(s.stream_id, s.recipient_id, now - s.opened_at) for s in streams]

    def _close_surplus(self, opened: list[Stream[Claims]]) -> int:
        recipients = {stream.recipient_id for stream in opened}
        surplus_ids = self.database.run(
            lambda session: registry.delete_excess_streams(session, recipients)
        )
        return self._end_as_replaced(surplus_ids)

    def _close_deleted(self) -> int:
        remaining = self.database.run(
            lambda session: registry.list_stream_ids(session, self.node_id)
        )
        return self._end_as_replaced(self._registered - remaining)

    def _end_as_replaced(self, stream_ids: list[bytes] | set[bytes]) -> int:
        replaced = 0
        for stream_id in stream_ids:
            self._registered.discard(stream_id)
            stream = self._streams.get(stream_id)
            if stream is not None and stream.ending is None:
                stream.end(EndReason.REPLACED)
                replaced += 1
        return replaced
