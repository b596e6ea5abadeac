"""What runs beside the requests of a process: its services, wired to its hub and its database."""

from __future__ import annotations

import logging
import os
import signal
import threading
from collections.abc import Mapping, Sequence
from pathlib import Path
from types import FrameType

from restante.context import EngineContext
from restante.coordination.rerouting import on_end
from restante.instrumentation import both
from restante.notifications.hub import Echoes
from restante.notifications.notify import Ring
from restante.notifications.peers import Neighbours
from restante.stats.tenant_history import Tally
from restante.storage.engine import make_engine
from restante.storage.transaction import Database
from restante.webhooks.relay import Relay
from restante_server.config import Settings
from restante_server.extensions import House, key_schedule, limits_from_settings, make_egress
from restante_server.jobs.base import Service, Services
from restante_server.jobs.cleanup import Pruner
from restante_server.jobs.notifications import Tailing
from restante_server.jobs.retention import Retention
from restante_server.jobs.schedule import (
    ASSIGNMENTS_JOB,
    ESCALATIONS_JOB,
    HISTORY_JOB,
    KEY_ROTATION_JOB,
    PRESENCE_JOB,
    READ_MARKS_JOB,
    SWEEPER_JOB,
    TIMERS_JOB,
    TRIAGE_JOB,
    WATERMARK_JOB,
)
from restante_server.jobs.stats import FigureKeeper, Sampler
from restante_server.jobs.streams import Heartbeat, Registrar, WatchBeats, Watching
from restante_server.jobs.webhooks import Webhooks, make_relay
from restante_server.metrics import Metrics
from restante_server.run_dir import HostLock
from restante_server.tracing import make_spans, send_the_last

# MERGED workers/maintenance
# Maintenance: what keeps the books of inboxes that nobody looks at. Any number of copies may run.
#
# In web processes one of a host runs it, as long as it lives; `restante maintain` always does.

LOCK_FILE = "maintenance.lock"
TRY_SECONDS = 1.0


def maintenance_services(database: Database, relay: Relay | None = None) -> list[Service]:
    """All of it; webhooks where there is a relay for them."""
    services: list[Service] = [
        TIMERS_JOB.bind(database),
        Retention(database),
        Pruner(database),
        Sampler(database),
        KEY_ROTATION_JOB.bind(database),
        TRIAGE_JOB.bind(database),
        ASSIGNMENTS_JOB.bind(database),
        ESCALATIONS_JOB.bind(database),
    ]
    return services if relay is None else [*services, Webhooks(relay)]


class Maintenance:
    """The maintenance inside a web process: starts once no other process of the host runs it."""

    def __init__(self, database: Database, folder: Path, relay: Relay | None = None) -> None:
        self.services = Services(maintenance_services(database, relay))
        self._lock = HostLock(folder / LOCK_FILE)
        self._stopping = threading.Event()
        self._runs = False

    def start(self) -> None:
        """Wait for the lock in the background, then run."""
        threading.Thread(target=self._take_over, name="restante-maintenance", daemon=True).start()

    def stop(self) -> None:
        """Stop, and leave the lock to another process."""
        self._stopping.set()
        if self._runs:
            self.services.stop()
        self._lock.free()

    def _take_over(self) -> None:
        while not self._stopping.is_set():
            if self._lock.take():
                self._runs = True
                self.services.start()
                return
            self._stopping.wait(TRY_SECONDS)


# MERGED workers/runtime

log = logging.getLogger("restante.workers")

SLOTS = 8
READ_TIMEOUT_SECONDS = 10


def services_database(house_database: Database, url: str) -> Database:
    """A database for services, so that requests which use up every connection do not stop them.

    SQLite has one writer, whose queue is in the Database: there it is the same.
    """
    if house_database.engine.dialect.name == "sqlite":
        return house_database
    engine = make_engine(url, slots=SLOTS, read_timeout_seconds=READ_TIMEOUT_SECONDS)
    return Database(
        engine, context=house_database.context, clock_offset=house_database.clock_offset
    )


class Runtime:
    """The services of one process that serves. Made after the fork; `start` and `stop` once each."""

    def __init__(self, house: House, folder: Path) -> None:
        self.house = house
        self.hub = house.hub
        self.streams = house.streams
        self.database = services_database(house.database, house.settings.database_url)
        self.echoes = Echoes(self.hub.listens)
        self.neighbours = Neighbours(folder, self._heard)
        self.tailing = Tailing(self.database, self.hub, self.echoes)
        self.services = Services(
            [
                Registrar(self.database, self.streams),
                Heartbeat(self.database, self.streams, house.notes),
                SWEEPER_JOB.bind(self.database, self.streams),
                self.tailing,
                WatchBeats(self.database, house.watches),
                Watching(self.database, house.changes, house.watches),
                HISTORY_JOB.bind(self.database, house.tally),
                PRESENCE_JOB.bind(self.database, house.notes),
                READ_MARKS_JOB.bind(self.database, house.reads),
                WATERMARK_JOB.bind(
                    self.database, house.settings.instance, house.settings.database_url
                ),
                FigureKeeper(
                    self.database, house.metrics, [house.database, self.database], self.streams
                ),
            ]
        )
        self.maintenance: Maintenance | None = None
        if house.settings.maintenance == "on":
            relay = make_relay(self.database, house.settings, house.challenger.egress, house.spans)
            self.maintenance = Maintenance(self.database, folder, relay)

    def start(self) -> None:
        """Ring and be rung, and keep the streams."""
        self.neighbours.start()
        self.hub.forward = self._forward
        self.services.start()
        if self.maintenance is not None:
            self.maintenance.start()

    def stop(self) -> None:
        """Stop everything, and leave the registry."""
        if self.maintenance is not None:
            self.maintenance.stop()
        self.services.stop()
        self.neighbours.stop()
        if self.house.spans is not None:
            send_the_last(self.house.spans)

    def _forward(self, rings: Sequence[Ring]) -> None:
        self.echoes.heard(rings)
        self.neighbours.ring_many(rings)

    def _heard(self, rings: list[Ring]) -> None:
        self.echoes.heard(rings)
        self.hub.hear_many(rings)


# MERGED workers/maintainer
# The process of `restante maintain` (maintain.py starts it).


def maintain(settings: Settings, folder: Path, *, once: bool) -> Mapping[str, Mapping[str, int]]:
    """Maintain until SIGTERM or SIGINT; `once`: one pass of everything. Returns what that did.

    The web processes of this host are rung directly, others through the table.
    """
    metrics, tally = Metrics(), Tally()
    neighbours = Neighbours(folder, _hear_nothing)
    database = Database(
        make_engine(settings.database_url, slots=SLOTS),
        context=EngineContext(
            limits=limits_from_settings(settings),
            key_schedule=key_schedule(settings),
            on_notify=neighbours.ring_many,
            on_finished=on_end,
            on_metrics=both(metrics.observe, tally.observe),
        ),
    )
    spans = make_spans(os.environ)
    relay = make_relay(database, settings, make_egress(settings), spans)
    services = [*maintenance_services(database, relay), HISTORY_JOB.bind(database, tally)]
    neighbours.start()
    try:
        if once:
            return Services(services).run_once()
        _run(Services([*services, FigureKeeper(database, metrics, [database])]))
        return {}
    finally:
        neighbours.stop()
        if spans is not None:
            send_the_last(spans)
        database.engine.dispose()


def _hear_nothing(rings: list[Ring]) -> None:
    """Nobody listens here."""


def _run(services: Services) -> None:
    stop = threading.Event()

    def end(number: int, frame: FrameType | None) -> None:
        stop.set()

    for number in (signal.SIGTERM, signal.SIGINT):
        signal.signal(number, end)
    services.start()
    log.info(
        "Background maintenance started.",
        extra={"verb": "maintenance_started", "services": len(services.all)},
    )
    stop.wait()
    services.stop()
