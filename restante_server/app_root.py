"""Locate and load the Flask application.

The application consists of `app.py`, `wsgi.py`, `blueprints/`, `templates/`, `static/`, `migrations/`
and `docs/`. In a checkout they are in the repository's root. The wheel installs them in the private
folder `restante_server/_app/`, so that these common names never shadow the modules of an application
in the same environment.
"""

from __future__ import annotations

import sys
from importlib import import_module
from pathlib import Path
from types import ModuleType

_PACKAGE = Path(__file__).resolve().parent

IS_CHECKOUT = not (_PACKAGE / "_app").is_dir()
APP_ROOT = _PACKAGE.parent if IS_CHECKOUT else _PACKAGE / "_app"
MIGRATIONS = APP_ROOT / "migrations"


def import_app() -> ModuleType:
    """Put the application root first on `sys.path` and return its `app` module.

    Call this only in Restante's own processes, never in an application that uses the library.
    """
    if sys.path[:1] != [str(APP_ROOT)]:
        sys.path.insert(0, str(APP_ROOT))
    return import_module("app")
