"""The entry point for your own WSGI server, which must use gevent workers.

Prefer `restante serve`. It does not need this module, and it closes streams gradually at shutdown.
"""

# ruff: noqa: E402 - gevent must patch the standard library before any other import.
from __future__ import annotations

from gevent import monkey

monkey.patch_all()

from app import create_app
from restante_server.jobs.runtime import Runtime
from restante_server.logs import configure_logging
from restante_server.run_dir import run_folder

app = create_app()
_state = app.extensions["restante"]
configure_logging(_state.settings.log_format)
runtime = Runtime(_state, run_folder(_state.settings.database_url))
runtime.start()
