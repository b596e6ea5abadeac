"""What Flask is extended with. The engine knows none of it."""

from __future__ import annotations

import os
from collections.abc import Callable, Mapping
from concurrent.futures import Executor, ThreadPoolExecutor
from dataclasses import dataclass
from datetime import timedelta
from pathlib import Path
from typing import TYPE_CHECKING, Any, TypeVar

from flask import Flask, current_app
from flask_htmx import HTMX
from flask_login import LoginManager
from flask_migrate import Migrate
from flask_sqlalchemy import SQLAlchemy
from gevent import monkey
from gevent.threadpool import ThreadPoolExecutor as RealThreads

from restante.accounts.origins import AllowedOrigins
from restante.auth.access_tokens import Claims
from restante.auth.authenticator import Authority
from restante.auth.denials import Refusals
from restante.auth.login.oidc_client import Provider
from restante.auth.login.oidc_flow import Entrance
from restante.auth.login.sessions import Watcher
from restante.auth.oauth.device_approval import UserCodes
from restante.auth.oauth.refresh_tokens import RefreshTokens
from restante.auth.rate_limits import Rates
from restante.auth.server_keys import TokenKeys
from restante.auth.signatures.signing_keys import KnownSigners, SigningKeys
from restante.cache import Recent
from restante.context import EngineContext, KeySchedule, Limits
from restante.coordination.rerouting import on_end
from restante.crypto import derive
from restante.egress.client import Egress
from restante.egress.connection import (
    THREADS,
    Dialler,
    Forward,
    Patience,
    PooledResolver,
    tls_context,
)
from restante.inbox.leasing.claim import InFlight
from restante.inbox.publishing.capacity import MAX_CACHED_COUNTS
from restante.inbox.publishing.reachability import Reachability
from restante.inbox.publishing.recipients import Known
from restante.inbox.read_marks import ReadBuffer
from restante.instrumentation import both
from restante.notifications.console_feed import Changes, Watch
from restante.notifications.hub import Hub
from restante.notifications.presence import Notes
from restante.notifications.streams import Streams
from restante.stats.tenant_history import Tally
from restante.storage.engine import configure_engine, engine_options
from restante.storage.mysql.group_commit import Combiner, Kind
from restante.storage.tables import metadata
from restante.storage.transaction import Database, Session
from restante.webhooks.challenger import Challenger
from restante.webhooks.secrets import Secrets
from restante_server.config import Settings
from restante_server.metrics import Metrics
from restante_server.tracing import make_spans

if TYPE_CHECKING:
    from opentelemetry.sdk.trace import TracerProvider

# MERGED workers/egress
# The outbound client of a process, on threads of its own for lookups.
#
# Where gevent has taken the place of threads and sockets, lookups still go to real threads: the
# system's resolver knows no event loop, and gevent's own pool for it is shared with files and has
# no deadline.


def system_resolver() -> PooledResolver:
    """The system's resolver; made once a process, after a fork."""
    if not monkey.is_module_patched("socket"):
        threads: Executor = ThreadPoolExecutor(THREADS, thread_name_prefix="lookup")
        return PooledResolver(threads, THREADS)
    lookup = monkey.get_original("socket", "getaddrinfo")
    return PooledResolver(RealThreads(THREADS), THREADS, lookup=lookup)


def make_egress(settings: Settings) -> Egress:
    """The outbound client on these settings; one a process."""
    resolver = system_resolver()
    place = settings.forward_proxy
    forward = None if place is None else Forward(*place, resolver)
    dial = Dialler(tls_context(settings.egress_ca_file), Patience(), forward=forward)
    return Egress(settings.egress_policy, resolver=resolver, dial=dial)


# MERGED extensions

T = TypeVar("T")

MOST_WATCHES = 500
"""Streams of operators in one process: one a browser."""


db = SQLAlchemy(metadata=metadata)
migrate = Migrate()
login_manager = LoginManager()
htmx = HTMX()


@dataclass(frozen=True, slots=True)
class House:
    """What the blueprints of one application work with."""

    settings: Settings
    database: Database
    token_keys: TokenKeys
    refresh_tokens: RefreshTokens
    authority: Authority
    signing_keys: SigningKeys
    signers: KnownSigners
    origins: AllowedOrigins
    rates: Rates
    refusals: Refusals
    hub: Hub
    streams: Streams[Claims]
    watches: Streams[Watcher]
    changes: Changes
    notes: Notes
    reads: ReadBuffer
    reachability: Reachability
    metrics: Metrics
    tally: Tally
    combiners: Mapping[Kind, Combiner]
    entrance: Entrance | None
    challenger: Challenger
    spans: TracerProvider | None


def install(app: Flask, settings: Settings) -> House:
    """Give the application its database, its doorbell and its identity."""
    _install_database(app, settings)
    _install_console_extensions(app)
    migrate.init_app(app, db, directory=f"{app.root_path}/migrations")
    hub, metrics, tally = Hub(), Metrics(), Tally()
    engine_context = EngineContext(
        limits=limits_from_settings(settings),
        page_token_keys=[derive(key, "page tokens") for key in settings.secret_keys],
        user_codes=UserCodes(settings.secret_keys),
        key_schedule=key_schedule(settings),
        in_flight=InFlight(),
        pending_counts=Recent(MAX_CACHED_COUNTS),
        recipients=Known(),
        on_notify=hub.ring_many,
        on_finished=on_end,
        on_metrics=both(metrics.observe, tally.observe),
    )
    with app.app_context():
        database = Database(db.engine, context=engine_context)
    token_keys = TokenKeys(settings.public_url, settings.secret_keys)
    signing_keys = SigningKeys(settings.secret_keys)
    egress = make_egress(settings)
    house = House(
        settings=settings,
        database=database,
        token_keys=token_keys,
        refresh_tokens=RefreshTokens(settings.secret_keys),
        authority=Authority(database, token_keys),
        signing_keys=signing_keys,
        signers=KnownSigners(database, signing_keys),
        origins=AllowedOrigins(database),
        rates=Rates(settings.rate_limit_per_second),
        refusals=Refusals(database),
        hub=hub,
        streams=Streams(
            hub, limit=settings.max_streams, heartbeat_seconds=settings.heartbeat_seconds
        ),
        watches=Streams(
            hub,
            limit=MOST_WATCHES,
            heartbeat_seconds=settings.heartbeat_seconds,
            make=Watch,
            apart=True,
        ),
        changes=Changes(),
        notes=Notes(),
        reads=ReadBuffer(),
        reachability=Reachability(),
        metrics=metrics,
        tally=tally,
        combiners={kind: Combiner(database) for kind in Kind},
        entrance=_entrance(settings, database, egress),
        challenger=Challenger(database, egress, Secrets(settings.secret_keys)),
        spans=make_spans(os.environ),
    )
    app.extensions["restante"] = house
    return house


def _install_database(app: Flask, settings: Settings) -> None:
    url = settings.database_url
    app.config["SQLALCHEMY_ENGINE_OPTIONS"] = engine_options(url, slots=settings.database_slots)
    # Flask-SQLAlchemy resolves a relative SQLite path against this. The CLI uses the same directory.
    app.instance_path = str(Path.cwd())
    db.init_app(app)
    with app.app_context():
        configure_engine(db.engine, url)


def _install_console_extensions(app: Flask) -> None:
    # Console sessions are database rows. Without a cookie name, Flask-Login ignores a
    # `remember_token` cookie that another application on the same host may have set.
    app.config.update(REMEMBER_COOKIE_NAME=None, SESSION_PROTECTION=None)
    login_manager.init_app(app)
    htmx.init_app(app)


def run_in_db_session(work: Callable[[Session], T]) -> T:
    """Run `work` in one transaction on `db.session`, with the retries and hooks of `Database.run`."""

    def open_session(info: dict[Any, Any]) -> Session:
        db.session.remove()
        return db.session(info=info)

    return house().database.run(work, open_session=open_session)


def key_schedule(settings: Settings) -> KeySchedule:
    """How often the server's keys rotate, and what new ones are sealed with."""
    return KeySchedule(settings.secret_keys, timedelta(days=settings.key_rotation_days))


def _entrance(settings: Settings, database: Database, egress: Egress) -> Entrance | None:
    """Where operators come in through an identity provider, if one is configured."""
    configured = settings.oidc
    if configured is None:
        return None
    return Entrance(database, Provider(configured, egress), settings.secret_keys)


def limits_from_settings(settings: Settings) -> Limits:
    """What the settings say about the engine."""
    return Limits(
        lease_seconds=settings.lease_seconds,
        max_attempts=settings.max_attempts,
        max_releases=settings.max_releases,
        max_pending=settings.max_pending,
        max_delay_days=settings.max_delay_days,
        max_in_flight=settings.max_in_flight,
        max_payload_bytes=settings.payload_limit_bytes,
        retention_seconds=settings.retention_days * 86_400,
        retention_keeps_unsettled=settings.retention_unsettled == "keep",
    )


def house() -> House:
    """That of the application which handles this request."""
    found: House = current_app.extensions["restante"]
    return found
