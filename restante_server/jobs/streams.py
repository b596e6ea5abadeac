"""Background jobs for the open SSE streams of agents.

The heartbeat job authorizes each stream again before its heartbeat, with one query for all due
streams. `StreamRegistryJob` records this process's streams for other processes.
"""

from __future__ import annotations

import time
from collections.abc import Collection, Iterator, Sequence
from contextlib import suppress
from functools import partial

from sqlalchemy.exc import SQLAlchemyError

from restante.auth.authenticator import reauthorize_streams
from restante.errors import RestanteError
from restante.ids import new_id
from restante.notifications import registry
from restante.notifications.presence import Activity, PresenceBuffer
from restante.storage.transaction import Database
from restante_server.jobs.base import TRANSIENT_ERRORS, Job, JobResult
from restante_server.streams import EndReason, OpenStreams, Stream

MAX_UNCHECKED_HEARTBEATS = 3
"""A stream ends when this many consecutive authorisation checks could not be run."""
MAX_STREAMS_PER_CHECK = 500
LIVENESS_UPDATE_PASSES = 10
"""A third of `NODE_TIMEOUT`. Each update is a write that the database syncs to disk."""


def _iter_with_pauses(streams: Sequence[Stream], *, every: int) -> Iterator[Stream]:
    """Yield the streams, and sleep briefly after each `every` of them, so that requests can run."""
    for number, stream in enumerate(streams, 1):
        yield stream
        if number % every == 0:
            time.sleep(0.001)


class AgentHeartbeatJob(Job):
    """A job that sends heartbeats, and ends streams that are too old or no longer authorised."""

    def __init__(self, database: Database, streams: OpenStreams, presence: PresenceBuffer) -> None:
        super().__init__(database, "heartbeat", min(1.0, streams.heartbeat_seconds / 20))
        self._streams = streams
        self._presence = presence

    def run_once(self) -> JobResult:
        now = self._streams.clock()
        due = []
        for stream in self._streams.all():
            if stream.ending is None and stream.ends_at <= now + self.pause_seconds:
                stream.end(stream.expiry_reason)  # The next pass would be too late.
            elif stream.ending is not None or stream.heartbeat_pending:
                if now > stream.heartbeat_at + self._streams.heartbeat_seconds:
                    stream.hang_up()  # The client has stopped reading.
            elif stream.heartbeat_at <= now:
                due.append(stream)
        for stream in due:
            if stream.follows_task:
                self._beat_and_reschedule(stream)
        checked, revoked = [stream for stream in due if not stream.follows_task], 0
        for first in range(0, len(checked), MAX_STREAMS_PER_CHECK):
            revoked += self._check_and_beat(checked[first : first + MAX_STREAMS_PER_CHECK])
        return {"beats": len(due) - revoked, "revoked": revoked}

    def _check_and_beat(self, streams: Sequence[Stream]) -> int:
        subscribers = {stream.subscriber for stream in streams}
        try:
            allowed = self.database.run(
                partial(reauthorize_streams, tokens=subscribers), delivery=True
            )
        except (RestanteError, SQLAlchemyError):
            self._beat_unchecked(streams)
            return 0
        revoked = 0
        for stream in _iter_with_pauses(streams, every=20):
            stream.failed_checks = 0
            project_ids = allowed[stream.subscriber]
            if not project_ids:
                stream.end(EndReason.REVOKED)
                revoked += 1
                continue
            if project_ids != stream.project_ids:  # Events may wait in a newly granted project.
                stream.project_ids = project_ids
                stream.request_recheck()
            self._presence.record(stream.recipient_id, Activity.STREAM)
            self._beat_and_reschedule(stream)
        return revoked

    def _beat_unchecked(self, streams: Sequence[Stream]) -> None:
        """Send heartbeats while the database is unreachable. Revoked streams briefly stay open."""
        for stream in streams:
            stream.failed_checks += 1
            if stream.failed_checks >= MAX_UNCHECKED_HEARTBEATS:
                stream.end(EndReason.LIFETIME)
            else:
                self._beat_and_reschedule(stream)

    def _beat_and_reschedule(self, stream: Stream) -> None:
        self._streams.schedule_heartbeat(stream, self._streams.clock())
        stream.request_heartbeat()


class StreamRegistryJob(Job):
    """A job that records opened and closed streams in the database once per second.

    It also closes streams when an agent has too many.
    """

    def __init__(self, database: Database, streams: OpenStreams) -> None:
        super().__init__(database, "stream_registry", 1.0)
        self.node_id = new_id()
        self._streams = streams
        self._registered: set[bytes] = set()
        self._needs_full_write = True
        self._pass_number = 0

    def start(self) -> None:
        """Register this process before it does any work, and start the loop.

        Commands that need an idle database, such as `secrets reset`, look for this registration.
        """
        with suppress(*TRANSIENT_ERRORS):  # The first pass tries again, and logs a failure.
            self._record_heartbeat()
        super().start()

    def run_once(self) -> JobResult:
        if self._pass_number % LIVENESS_UPDATE_PASSES == 0:
            self._record_heartbeat()
        self._pass_number += 1
        stream_ids = self._streams.get_ids()
        if self._needs_full_write or stream_ids != self._registered:
            self._write(stream_ids)
        return {"streams": len(stream_ids)}

    def finish(self) -> None:
        # If this fails, another process deletes the row once it is stale.
        with suppress(RestanteError, SQLAlchemyError):
            self.database.run(lambda session: registry.remove_node(session, self.node_id))

    def _record_heartbeat(self) -> None:
        """Keep this node alive, and end the streams whose rows another process has deleted."""
        run, node_id = self.database.run, self.node_id
        count = run(lambda s: registry.record_heartbeat(s, node_id, count=bool(self._registered)))
        if count is None:  # Another process considered this one dead and deleted its rows.
            self._needs_full_write = True
        elif count < len(self._registered) and not self._needs_full_write:
            remaining = run(lambda s: registry.list_stream_ids(s, node_id))
            self._end_as_replaced(self._registered - remaining)

    def _write(self, stream_ids: set[bytes]) -> None:
        """Make this node's rows match its streams, and end those that exceed an agent's limit."""
        run, now = partial(self.database.run, delivery=True), self._streams.clock()
        new_ids = stream_ids if self._needs_full_write else stream_ids - self._registered
        opened = [
            registry.StreamRegistration(s.stream_id, s.recipient_id, now - s.opened_at)
            for s in self._streams.find(new_ids)
        ]
        if self._needs_full_write:
            run(lambda s: registry.replace_streams(s, self.node_id, opened))
        else:
            self._needs_full_write = True  # If the write fails, it may still have committed.
            closed = self._registered - stream_ids
            run(lambda s: registry.write_changes(s, self.node_id, opened, closed))
        self._registered, self._needs_full_write = stream_ids, False
        if agent_ids := {row.recipient_id for row in opened}:
            self._end_as_replaced(run(lambda s: registry.delete_excess_streams(s, agent_ids)))

    def _end_as_replaced(self, stream_ids: Collection[bytes]) -> None:
        for stream in self._streams.find(stream_ids):
            stream.end(EndReason.REPLACED)
