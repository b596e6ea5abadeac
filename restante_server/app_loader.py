"""Import the Flask application. It imports this package, so only entry points use this module."""

from __future__ import annotations

import sys
from importlib import import_module
from types import ModuleType

from restante_server.app_root import APP_ROOT


def import_app() -> ModuleType:
    """Put the application root first on `sys.path` and return its `app` module.

    Call this only in Restante's own processes, never in an application that uses the library.
    """
    if sys.path[:1] != [str(APP_ROOT)]:
        sys.path.insert(0, str(APP_ROOT))
    return import_module("app")
