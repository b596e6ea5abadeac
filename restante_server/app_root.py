"""Locate the files of the Flask application.

The application consists of `app.py`, `wsgi.py`, `blueprints/`, `templates/`, `static/`, `migrations/`
and `docs/`. In a checkout they are in the repository's root. The wheel installs them in the private
folder `restante_server/_app/`, so that these common names never shadow the modules of an application
in the same environment.
"""

from __future__ import annotations

from pathlib import Path

_PACKAGE = Path(__file__).resolve().parent

IS_CHECKOUT = not (_PACKAGE / "_app").is_dir()
APP_ROOT = _PACKAGE.parent if IS_CHECKOUT else _PACKAGE / "_app"
MIGRATIONS = APP_ROOT / "migrations"
