"""The application for a WSGI server of your own, started with gevent workers.

`restante serve` needs none of this and drains its streams; prefer it.
"""

# ruff: noqa: E402 - gevent patches before anything else is imported
from __future__ import annotations

from gevent import monkey

monkey.patch_all()

from app import create_app
from restante_server.jobs.runtime import Runtime
from restante_server.logs import configure_logging
from restante_server.run_dir import run_folder

app = create_app()
_house = app.extensions["restante"]
configure_logging(_house.settings.log_format)
runtime = Runtime(_house, run_folder(_house.settings.database_url))
runtime.start()
