"""The entry point for your own WSGI server, which must use gevent workers.

Prefer `restante serve`. It does not need this module, and it closes streams gradually at shutdown.
"""

# ruff: noqa: E402 - gevent must patch the standard library before any other import.
from __future__ import annotations

from gevent import monkey

monkey.patch_all()

from contextlib import suppress

import click
from flask.cli import ScriptInfo
from sqlalchemy.exc import DBAPIError

from app import create_app
from restante_server.cli.transactions import open_engine_on
from restante_server.jobs.runtime import Runtime
from restante_server.logs import configure_logging
from restante_server.run_dir import run_folder

app = create_app()
_state = app.extensions["restante"]
configure_logging(_state.settings.log_format)

# The `flask` command imports this module too. Jobs must not run during `flask db migrate`.
_command = click.get_current_context(silent=True)
if _command is None or _command.find_object(ScriptInfo) is None or _command.info_name == "run":
    # This refuses an unsupported database. If it is only unreachable, requests get 503 meanwhile.
    with suppress(DBAPIError), open_engine_on(_state.settings.database_url):
        pass
    runtime = Runtime(_state, run_folder(_state.settings.database_url))
    runtime.start()
