"""The checks of the environment that `restante serve` and `restante maintain` run first."""

from __future__ import annotations

import logging
import os

from restante_server.config import SettingsError, warn_about_unknown_variables
from restante_server.tracing import is_exporter_installed, is_tracing_configured
from restante_server.tracing_settings import MISSING_EXPORTER, find_tracing_error

log = logging.getLogger("restante.start")


def check_environment() -> None:
    """Log the variables that have no effect, and raise SettingsError if tracing cannot work."""
    warn_about_unknown_variables()
    for name, text in list(os.environ.items()):
        if name.startswith("OTEL_") and not text:
            del os.environ[name]  # The specification treats it as unset, but the SDK does not.
    if is_tracing_configured(os.environ) and not is_exporter_installed():
        log.warning(MISSING_EXPORTER, extra={"tag": "tracing_off"})
    if error := find_tracing_error(os.environ):
        raise SettingsError(error)
