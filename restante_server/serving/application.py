"""Run the Flask application in gunicorn. `restante serve` prepares the process for this module."""

from __future__ import annotations

import gc
import logging
import os
import resource
import socket
import sys
from contextlib import suppress
from functools import partial
from typing import Any, NoReturn

from gevent import get_hub
from gunicorn.app.base import BaseApplication
from gunicorn.glogging import Logger

from restante.storage.mysql.lost_commits import SharedMark
from restante_server import metrics
from restante_server.app_loader import import_app
from restante_server.config import Settings
from restante_server.demo.ports import DemoPorts
from restante_server.extensions import AppState
from restante_server.jobs.runtime import Runtime
from restante_server.release import import_lazy_modules
from restante_server.run_dir import metrics_folder, run_folder
from restante_server.serving.connections import OpenConnections
from restante_server.serving.worker import RestanteWorker

log = logging.getLogger("restante.serving")

SHARED_MEMORY_DIR = "/dev/shm"  # noqa: S108 - gunicorn unlinks its file immediately.
KEEPALIVE_SECONDS = 620
"""How long an idle connection stays open.

A proxy must close it first, because it cannot repeat a POST that crosses the server's close. Caddy
waits for 120 seconds, and Google Cloud's load balancer for 600.
"""
GRACEFUL_SECONDS = 30
WORKER_TIMEOUT_SECONDS = 60
REQUEST_CONNECTIONS = 1_000
"""The connections that a worker accepts in addition to its streams."""
SPARE_CONNECTIONS = 200
"""Kept free for the database, for webhooks and for clients that are just connecting."""
MIN_ANONYMOUS_BYTES = 32 * 1024 * 1024


class GunicornLogger(Logger):
    """A gunicorn logger that writes to Restante's log."""

    def setup(self, cfg: Any) -> None:
        super().setup(cfg)
        self.error_log.handlers.clear()
        self.error_log.propagate = True


class GunicornApplication(BaseApplication):
    """The gunicorn application. Each worker uses it to create its Flask application and jobs."""

    def __init__(
        self, settings: Settings, options: dict[str, Any], *, local_demo: DemoPorts | None
    ) -> None:
        # All workers share the application's modules. Each creates its own objects after the fork.
        self._create_app = partial(import_app().create_app, settings, local_demo=local_demo)
        import_lazy_modules()
        self._options = options
        self._flask: Any = None
        self._mark = SharedMark()
        super().__init__()

    def load_config(self) -> None:
        for name, value in self._options.items():
            self.cfg.set(name, value)

    def load(self) -> Any:
        self._flask = self._create_app(with_migrate=False)
        return self._flask

    @property
    def state(self) -> AppState:
        """The state of this worker's application."""
        state: AppState = self._flask.extensions["restante"]
        return state

    def render_parse_error(self, status: int) -> bytes:
        """Return the raw HTTP error response for a request that gunicorn could not parse."""
        response: bytes = self._flask.extensions["restante.unread"](status)
        return response

    def make_runtime(self) -> Runtime:
        """Create this worker's background jobs, and fit its stream limit to the open file limit."""
        streams = self.state.streams
        # Each stream uses a file descriptor, and requests and the database need some too.
        files, _ = resource.getrlimit(resource.RLIMIT_NOFILE)
        if files != resource.RLIM_INFINITY and files < streams.limit + REQUEST_CONNECTIONS:
            streams.limit = max(files - REQUEST_CONNECTIONS, files // 2)
            log.warning(
                "Lowered the stream limit to fit the limit on open files.",
                extra={"tag": "streams_limited", "to": streams.limit, "files": files},
            )
        return Runtime(self.state, run_folder(self.state.settings.database_url), self._mark)

    def make_connections(self) -> OpenConnections:
        """Create the table of this worker's client connections."""
        state, (files, _) = self.state, resource.getrlimit(resource.RLIMIT_NOFILE)

        def get_capacity() -> int:
            # A stream leaves gunicorn's pool, but keeps its file descriptor.
            free_files = files - len(state.streams)
            limit: int = min(self.cfg.worker_connections, free_files)
            return max(limit - SPARE_CONNECTIONS, limit // 2)

        # A request that waits for its turn keeps its connection.
        state.scheduler.max_queued = get_capacity() // 10
        anonymous_bytes = max(MIN_ANONYMOUS_BYTES, 8 * state.settings.payload_limit_bytes)
        on_evict = partial(state.metrics.record_wait, "client", 0, granted=False)
        return OpenConnections(get_capacity, anonymous_bytes, on_evict)


def _prepare_address(host: str, port: int) -> str:
    """Return gunicorn's `bind`. It would let a system setting decide whether :: includes IPv4."""
    if host != "::":
        return f"[{host}]:{port}" if ":" in host else f"{host}:{port}"
    with socket.socket(socket.AF_INET6) as listener:
        listener.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        listener.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_V6ONLY, 0)
        listener.bind((host, port))
        return f"fd://{listener.detach()}"


def gunicorn_options(
    settings: Settings, host: str, port: int, workers: int, banner: str
) -> dict[str, Any]:
    """Return gunicorn's settings. `worker_connections` limits streams and requests together."""
    return {
        "bind": _prepare_address(host, port),
        "workers": workers,
        "worker_class": RestanteWorker,
        "worker_connections": settings.max_streams + REQUEST_CONNECTIONS,
        "worker_tmp_dir": SHARED_MEMORY_DIR if os.access(SHARED_MEMORY_DIR, os.W_OK) else None,
        "max_requests": 0,
        "sendfile": False,  # It would bypass `ClientConnection`, and gevent only imitates it.
        "keepalive": KEEPALIVE_SECONDS,
        "graceful_timeout": GRACEFUL_SECONDS,
        "timeout": WORKER_TIMEOUT_SECONDS,
        "control_socket_disable": True,
        # By default gunicorn trusts SCRIPT_NAME and scheme headers from loopback, but a local proxy
        # may forward them unchanged from a client. Only RESTANTE_TRUSTED_PROXIES decides which
        # headers are trusted.
        "forwarded_allow_ips": "",
        "forwarder_headers": "",
        "secure_scheme_headers": {},
        "accesslog": None,
        "loglevel": "warning",
        "logger_class": GunicornLogger,
        "proc_name": "restante",
        "post_worker_init": partial(print_banner, banner),
        "child_exit": on_worker_exit,
    }


def print_banner(banner: str, worker: RestanteWorker) -> None:
    """Print the startup message once, when the first worker is ready for requests."""
    if worker.age == 1:
        with suppress(OSError):  # The reader may have closed the pipe.
            sys.stdout.write(f"{banner}\n")
            sys.stdout.flush()


def on_worker_exit(arbiter: Any, worker: RestanteWorker) -> None:
    """Remove the gauges of a worker that has exited."""
    metrics.remove_process_gauges(worker.pid)


def raise_file_limit() -> None:
    """Raise the soft limit on open files as far as the system allows."""
    soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    # macOS reports no hard limit, but rejects a soft limit above the kernel's own maximum.
    files = 2**20 if hard == resource.RLIM_INFINITY else hard
    while files > soft:
        with suppress(ValueError, OSError):
            resource.setrlimit(resource.RLIMIT_NOFILE, (files, hard))
            return
        files //= 2


def run(
    settings: Settings,
    *,
    host: str,
    port: int,
    workers: int,
    banner: str,
    local_demo: DemoPorts | None,
) -> NoReturn:
    """Run gunicorn until a signal stops it, and exit.

    The caller has checked the settings and, for SQLite, taken the lock that allows only one server.
    `banner` is printed once the server is ready. `local_demo` is passed on to `create_app`.
    """
    raise_file_limit()
    metrics.delete_stale_files(metrics_folder(run_folder(settings.database_url)))
    options = gunicorn_options(settings, host, port, workers, banner)
    application = GunicornApplication(settings, options, local_demo=local_demo)
    get_hub().threadpool.size = 0  # A DNS lookup has started a thread, and a fork must copy none.
    gc.freeze()  # Keeps the memory allocated so far shared after the fork.
    gc.enable()
    code = 1
    try:
        application.run()
        code = 0
    except SystemExit as exit_error:
        code = (
            exit_error.code
            if isinstance(exit_error.code, int)
            else int(exit_error.code is not None)
        )
    except BaseException:
        log.exception(
            "The server stopped with an unexpected error.", extra={"tag": "serving_failed"}
        )
    finally:
        # The master and the workers all exit here. Skip interpreter shutdown, which is slow.
        sys.stdout.flush()
        sys.stderr.flush()
        os._exit(code)
