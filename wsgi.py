"""The entry point for your own WSGI server, which must use gevent workers.

Prefer `restante serve`. It does not need this module, and it closes streams gradually at shutdown.
"""

# ruff: noqa: E402 - gevent must patch the standard library before any other import.
from __future__ import annotations

from gevent import monkey

monkey.patch_all()

import threading
from pathlib import Path

from app import create_app
from restante_server.app_startup import is_flask_command
from restante_server.jobs.runtime import Runtime
from restante_server.logs import configure_logging
from restante_server.release import import_lazy_modules
from restante_server.run_dir import run_folder

app = create_app()
_state = app.extensions["restante"]
configure_logging(_state.settings.log_format)


def _start_jobs(folder: Path) -> None:
    _state.database_check.wait()
    Runtime(_state, folder).start()


# The `flask` command imports this module too. Jobs must not run during `flask db migrate`.
if not is_flask_command():
    import_lazy_modules()
    _folder = run_folder(_state.settings.database_url)
    threading.Thread(target=_start_jobs, args=[_folder], daemon=True).start()
