"""Check the database for an application that `restante serve` has not started.

`wsgi.py` and the `flask` command load the application themselves. A wrong secret key stops them. If
the database is only down or not upgraded, the application starts, and repeats the check before it
uses the database. Until then, its requests and its readiness check get 503.
"""

from __future__ import annotations

import logging
import threading
import time
from collections.abc import Iterator
from contextlib import contextmanager, suppress

import click
from flask.cli import ScriptInfo
from sqlalchemy.exc import DBAPIError

from restante.egress.client import Egress
from restante.errors import OutcomeUnknown, Overloaded, RestanteError
from restante.storage.migrate import SchemaError
from restante_server.cli.transactions import (
    DatabaseMissing,
    check_installed_key,
    load_server_settings,
)
from restante_server.config import Settings, SettingsError, load_settings
from restante_server.secret_key import (
    SecretKeyError,
    generate_secret_key,
    load_secret_key,
    with_secret_key,
)

log = logging.getLogger("restante.start")

RETRY_SECONDS = 1.0
_NOT_READY = (DatabaseMissing, SchemaError, DBAPIError, Overloaded, OutcomeUnknown)
_TEMPORARY_KEY = generate_secret_key()
"""Flask needs a key from the start. `DatabaseCheck` keeps this one from encrypting anything."""


def is_flask_command() -> bool:
    """Return whether a `flask` command other than `flask run` is loading the application."""
    command = click.get_current_context(silent=True)
    if command is None or command.find_object(ScriptInfo) is None:
        return False
    return command.info_name != "run"


def load_app_settings(settings: Settings | None = None) -> Settings:
    """Return the settings, by default the environment's, with their secret key.

    Under the `flask` command, this creates nothing.

    Raises:
        SettingsError: A setting is invalid.
        RestanteError: The secret key is missing or wrong, or the database is not supported.
    """
    with _report_in_one_line():
        settings = load_secret_key(settings or load_settings())
        with suppress(*_NOT_READY):
            check = check_installed_key if is_flask_command() else load_server_settings
            settings = check(settings)
    return settings if settings.secret_keys else with_secret_key(settings, _TEMPORARY_KEY)


@contextmanager
def _report_in_one_line() -> Iterator[None]:
    """Make the `flask` command print an error without a traceback."""
    try:
        yield
    except (SettingsError, RestanteError) as error:
        if click.get_current_context(silent=True) is None:
            raise
        raise click.ClickException(str(error)) from None


class DatabaseCheck:
    """Makes the checks of `restante serve` for a running application, until they have passed once."""

    def __init__(self, settings: Settings, egress: Egress) -> None:
        self._settings, self._egress = settings, egress
        self._has_passed = False
        self._lock = threading.Lock()
        self._logged_message = ""

    def require(self) -> None:
        """Raise Overloaded unless the checks pass. The log gives the reason."""
        if self._has_passed:
            return
        if not self._lock.acquire(timeout=RETRY_SECONDS):
            raise Overloaded
        try:
            if not self._has_passed:
                self._check()
        except (RestanteError, SettingsError, DBAPIError) as error:
            self._log_once(error.orig if isinstance(error, DBAPIError) else error)
            raise Overloaded from error
        finally:
            self._lock.release()

    def wait(self) -> None:
        """Return once the checks have passed."""
        while not self._has_passed:
            try:
                self.require()
            except Overloaded:
                time.sleep(RETRY_SECONDS)

    def _check(self) -> None:
        has_key = _TEMPORARY_KEY not in self._settings.secret_keys
        checked = load_server_settings(
            self._settings if has_key else with_secret_key(self._settings, "")
        )
        if checked.secret_keys != self._settings.secret_keys:
            raise SecretKeyError("This process started without its secret key. Restart it.")
        self._egress.is_trial = checked.is_trial
        self._has_passed = True

    def _log_once(self, error: BaseException | None) -> None:
        if str(error) != self._logged_message:
            self._logged_message = str(error)
            log.error("The server is not ready. %s", error, extra={"tag": "not_ready"})
