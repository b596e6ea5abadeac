"""Create the Flask extensions and the objects that all requests share.

`install` builds the `AppState` from the settings, and views get it from `app_state()`. The
`restante` package does not depend on anything in this module.
"""

from __future__ import annotations

import os
from collections.abc import Callable
from concurrent.futures import Executor, ThreadPoolExecutor
from contextlib import AbstractContextManager
from dataclasses import dataclass
from pathlib import Path
from typing import TYPE_CHECKING, Any, TypeVar, cast

from flask import Flask, current_app, has_request_context
from flask_htmx import HTMX
from flask_login import LoginManager, current_user
from flask_sqlalchemy import SQLAlchemy
from gevent import Timeout, idle, monkey
from gevent.threadpool import ThreadPoolExecutor as RealThreads
from sqlalchemy import Engine
from sqlalchemy.orm import Session

from restante.accounts.origins import AllowedOrigins
from restante.audit.repeats import RepeatSummarizer
from restante.auth.authenticator import Authenticator
from restante.auth.denials import DenialRecorder
from restante.auth.oauth.refresh_tokens import RefreshTokens
from restante.auth.rate_limits import RateLimiter
from restante.auth.server_keys import ServerKeys, TokenKeys
from restante.cache import LRUCache
from restante.callbacks.registration.challenger import Challenger
from restante.callbacks.secrets import CallbackSecrets
from restante.egress.client import Egress
from restante.egress.connection import (
    RESOLVER_THREADS,
    ConnectionTimeouts,
    Connector,
    ForwardProxy,
    PooledResolver,
    create_tls_context,
)
from restante.egress.policy import Policy
from restante.inbox.reading.presence import PresenceCache
from restante.instrumentation import combine_listeners
from restante.member_notifications.notifier import MemberNotifier
from restante.members.oidc_client import OidcProvider
from restante.members.oidc_flow import OidcFlow
from restante.models import Model
from restante.models.auth import KeyPurpose
from restante.notifications.hub import Hub
from restante.notifications.presence import PresenceBuffer
from restante.notifications.waiting import WaitingRequests
from restante.reporting.stats.counters import CounterBuffer
from restante.semaphore import Owner
from restante.sources.refusals import RefusalCounter
from restante.sources.secrets import SourceSecrets
from restante.storage.engine import configure_engine, engine_options
from restante.storage.group_commit import GroupCommitter
from restante.storage.session import SESSION_OPTIONS, create_session, guard_objects
from restante.storage.transaction import Database
from restante_server.app_startup import DatabaseCheck
from restante_server.config import Settings
from restante_server.demo.ports import DemoPorts
from restante_server.demo.sample_process import SampleProcess
from restante_server.engine_context import build_engine_context
from restante_server.fairness.scheduler import (
    Scheduler,
    join_group,
    leave_queue,
    release_permit,
    use_connection,
)
from restante_server.metrics import Metrics
from restante_server.shell import make_interactive
from restante_server.streams import OpenStreams
from restante_server.tracing import make_tracer_provider

if TYPE_CHECKING:
    from opentelemetry.sdk.trace import TracerProvider

    from restante.members.relying_party import RelyingParty

T = TypeVar("T")

MAX_KNOWN_CLIENTS = 20_000

MAX_YIELD_SECONDS = 0.01
"""The longest time for which a busy process delays a group commit to read more requests."""


db = SQLAlchemy(model_class=Model, session_options=dict(SESSION_OPTIONS), disable_autonaming=True)
guard_objects(db.session)
login_manager = LoginManager()
htmx = HTMX()


def system_resolver() -> PooledResolver:
    """Create a DNS resolver that runs the system's `getaddrinfo` on its own thread pool.

    Call this once per process, after the fork. It uses real threads even under gevent, because the
    system resolver blocks, and gevent's own pool is shared with file access and has no deadline.
    """
    if not monkey.is_module_patched("socket"):
        threads: Executor = ThreadPoolExecutor(RESOLVER_THREADS, thread_name_prefix="lookup")
        return PooledResolver(threads, RESOLVER_THREADS)
    lookup = monkey.get_original("socket", "getaddrinfo")
    return PooledResolver(RealThreads(RESOLVER_THREADS), RESOLVER_THREADS, lookup=lookup)


def _yield_until_idle() -> None:
    """Let gevent parse the requests that have already arrived, so that they can join a group."""
    if monkey.is_module_patched("socket"):
        with Timeout(MAX_YIELD_SECONDS, exception=False):
            idle()


def make_egress(settings: Settings, policy: Policy | None = None) -> Egress:
    """Create the outbound HTTP client, by default with the settings' policy. Each process needs one."""
    resolver = system_resolver()
    forward = None
    if proxy := settings.forward_proxy:
        host, port, credentials = proxy
        forward = ForwardProxy(host, port, resolver, credentials)
    connector = Connector(
        create_tls_context(settings.egress_ca_file),
        ConnectionTimeouts(),
        proxy=forward,
    )
    return Egress(
        policy or settings.egress_policy,
        resolver=resolver,
        connect=connector,
        before_wait=release_permit,
        is_trial=settings.is_trial,
    )


def make_member_notifier(database: Database, settings: Settings, egress: Egress) -> MemberNotifier:
    """Create a sender of members' notifications."""
    return MemberNotifier(database, egress, settings.secret_keys, settings.public_url)


@dataclass(frozen=True, slots=True)
class AppState:
    """The objects that all requests of one application share.

    Attributes:
        database_check: The check that precedes the database's use, unless a command has made it.
        waiting_requests: Counts each tenant's long polls.
        denials: Writes denied requests to the audit log.
        audit_repeats: Summarizes repeated audit entries.
        hub: Delivers notifications to the subscribers in this process.
        streams: The open SSE streams of agents and of A2A tasks.
        presence: The agents seen since the last write to the database.
        counters: Event counts that have not been added to the tenants' history yet.
        scheduler: Shares the process fairly between tenants.
        known_clients: The tenants of the client secrets and console sessions that were accepted.
        oidc_flow: Sign-in through the identity provider, or None if none is configured.
        egress: The client for outbound HTTP requests.
        challenger: Sends verification challenges to callback URLs.
        webhook_keys: The keys that sign test deliveries.
        source_refusals: Counts the source deliveries that were refused.
        tracer_provider: The OpenTelemetry provider, or None if tracing is off.
        sample_process: Runs the sample agents, or None outside a local demo.
    """

    settings: Settings
    database: Database
    database_check: DatabaseCheck | None
    token_keys: TokenKeys
    refresh_tokens: RefreshTokens
    authenticator: Authenticator
    origins: AllowedOrigins
    rate_limiter: RateLimiter
    waiting_requests: WaitingRequests
    denials: DenialRecorder
    audit_repeats: RepeatSummarizer
    hub: Hub
    streams: OpenStreams
    presence: PresenceBuffer
    presence_cache: PresenceCache
    metrics: Metrics
    counters: CounterBuffer
    group_committer: GroupCommitter
    scheduler: Scheduler
    known_clients: LRUCache[bytes, Owner]
    oidc_flow: OidcFlow | None
    egress: Egress
    challenger: Challenger
    webhook_keys: ServerKeys
    source_secrets: SourceSecrets
    source_refusals: RefusalCounter
    tracer_provider: TracerProvider | None
    sample_process: SampleProcess | None

    @property
    def relying_party(self) -> RelyingParty | None:
        """Sign-in with passkeys, or None if they are unavailable."""
        if self.settings.passkey_obstacle is not None:
            return None
        from restante.members import relying_party  # noqa: PLC0415 - webauthn is slow to import.

        return relying_party.RelyingParty(self.settings.public_url, self.settings.secret_keys)


def install(
    app: Flask, settings: Settings, local_demo: DemoPorts | None = None, *, is_checked: bool = True
) -> AppState:
    """Initialise the Flask extensions, then build the application's state and return it.

    Unless the database `is_checked` already, the application checks it before its first use.
    """
    _install_database(app, settings)
    app.secret_key = settings.secret_keys[0]  # Flask derives the key of its session cookie from it.
    _install_console_extensions(app)
    hub, metrics, counters = Hub(), Metrics(), CounterBuffer()
    engine_context = build_engine_context(
        settings,
        on_notify=hub.publish,
        on_metrics=combine_listeners(metrics.observe, counters.observe),
    )
    engine_context.audit_repeats = audit_repeats = RepeatSummarizer()
    policy = settings.egress_policy
    egress = make_egress(settings, local_demo.allow_in(policy) if local_demo else policy)
    database_check = None if is_checked else DatabaseCheck(settings, egress)

    def enter_database() -> AbstractContextManager[bool | None]:
        if database_check is not None:
            database_check.require()
        return use_connection(is_sqlite=settings.embedded)

    with app.app_context():
        database = Database(
            db.engine,
            context=engine_context,
            gate=enter_database,
            on_postponed=leave_queue,
            session_factory=_create_session,
        )
    token_keys = TokenKeys(settings.public_url, settings.secret_keys)
    state = AppState(
        settings=settings,
        database=database,
        database_check=database_check,
        token_keys=token_keys,
        refresh_tokens=RefreshTokens(settings.secret_keys),
        authenticator=Authenticator(database, token_keys),
        origins=AllowedOrigins(database),
        rate_limiter=RateLimiter(settings.rate_limit_per_second),
        waiting_requests=WaitingRequests(),
        denials=DenialRecorder(database, audit_repeats),
        audit_repeats=audit_repeats,
        hub=hub,
        streams=OpenStreams(
            hub, limit=settings.max_streams, heartbeat_seconds=settings.heartbeat_seconds
        ),
        presence=PresenceBuffer(),
        presence_cache=PresenceCache(),
        metrics=metrics,
        counters=counters,
        group_committer=GroupCommitter(database, _yield_until_idle, join_group, leave_queue),
        scheduler=Scheduler(
            connections=1 if settings.embedded else settings.database_slots,
            max_body_bytes=settings.body_limit_bytes,
            on_wait=metrics.record_wait,
        ),
        known_clients=LRUCache(MAX_KNOWN_CLIENTS),
        oidc_flow=_make_oidc_flow(settings, database, egress),
        egress=egress,
        challenger=Challenger(database, egress, CallbackSecrets(settings.secret_keys)),
        webhook_keys=ServerKeys(settings.secret_keys, KeyPurpose.WEBHOOK),
        source_secrets=SourceSecrets(settings.secret_keys),
        source_refusals=RefusalCounter(),
        tracer_provider=make_tracer_provider(os.environ),
        sample_process=SampleProcess(settings, local_demo.sample_socket) if local_demo else None,
    )
    app.extensions["restante"] = state
    return state


def _install_database(app: Flask, settings: Settings) -> None:
    url = settings.database_url
    app.config["SQLALCHEMY_ENGINE_OPTIONS"] = engine_options(url, slots=settings.database_slots)
    # Flask-SQLAlchemy resolves a relative SQLite path against this. The CLI uses the same directory.
    app.instance_path = str(Path.cwd())
    db.init_app(app)
    with app.app_context():
        configure_engine(db.engine, url)
    app.shell_context_processor(_prepare_shell)


def _prepare_shell() -> dict[str, Any]:
    """Keep a query in `flask shell` from blocking a server that uses the same SQLite file.

    Only `db` gets the interactive engine. Operations that use `Database.run` keep their locking.
    """
    cast("dict[str | None, Engine]", db.engines)[None] = make_interactive(db.engine)
    return {}


def _install_console_extensions(app: Flask) -> None:
    # Console sessions are database rows. Without a cookie name, Flask-Login ignores a
    # `remember_token` cookie that another application on the same host may have set.
    app.config.update(REMEMBER_COOKIE_NAME=None, SESSION_PROTECTION=None)
    login_manager.init_app(app, add_context_processor=False)
    # Unlike a context variable, a global is also visible in imported macros.
    app.jinja_env.globals["current_user"] = current_user
    htmx.init_app(app)


def _create_session(bind: Engine, info: dict[Any, Any]) -> Session:
    """Return an empty `db.session`. Background jobs have no request, and get their own session."""
    if not has_request_context() or (db.session.registry.has() and db.session().in_transaction()):
        return create_session(bind=bind, info=info)
    db.session.remove()
    session = db.session(info=info)
    session.begin()
    return session


def run_transaction(work: Callable[[Session], T]) -> T:
    """Run `work` in one transaction on `db.session`, with the retries and hooks of `Database.run`."""
    return app_state().database.run(work)


def _make_oidc_flow(settings: Settings, database: Database, egress: Egress) -> OidcFlow | None:
    oidc_config = settings.oidc
    if oidc_config is None:
        return None
    return OidcFlow(database, OidcProvider(oidc_config, egress), settings.secret_keys)


def app_state() -> AppState:
    """Return the state of the application that is handling the current request."""
    state: AppState = current_app.extensions["restante"]
    return state
