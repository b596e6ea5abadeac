"""The checks of the environment that `restante serve` and `restante maintain` run first.

The OpenTelemetry SDK reads the `OTEL_*` variables in each worker. There, a bad value would stop the
worker with a traceback, or would be replaced by a default. So the SDK is tried once in advance.
"""

from __future__ import annotations

import io
import logging
import os
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from urllib.parse import urlsplit

from restante_server import tracing
from restante_server.config import SettingsError, warn_about_unknown_variables

log = logging.getLogger("restante.start")
MISSING_EXPORTER = (
    "OTEL_EXPORTER_OTLP_ENDPOINT is set, but the OpenTelemetry exporter is not installed. "
    "Run `pip install 'restante[server,otel]'` in this environment, or unset the variable."
)
_EXPORTER = "OTEL_EXPORTER_OTLP_"


def check_environment() -> None:
    """Log the variables that have no effect, and raise SettingsError if tracing cannot work."""
    warn_about_unknown_variables()
    for name, text in list(os.environ.items()):
        if name.startswith("OTEL_") and not text:
            del os.environ[name]  # The specification treats it as unset, but the SDK does not.
    if tracing.is_tracing_configured(os.environ) and not tracing.is_exporter_installed():
        log.warning(MISSING_EXPORTER, extra={"tag": "tracing_off"})
    if error := find_tracing_error(os.environ):
        raise SettingsError(error)


def find_tracing_error(environ: Mapping[str, str]) -> str | None:
    """Return a sentence about the first variable that does not work, or None.

    The sentence never has the value, because headers and URLs can contain credentials. Call this
    before starting threads, because it changes `os.environ` for a moment.
    """
    if not tracing.is_tracing_configured(environ) or not tracing.is_exporter_installed():
        return None
    variables = {name: text for name, text in environ.items() if name.startswith("OTEL_") and text}
    endpoint = next(name for name in tracing.ENDPOINT_VARIABLES if name in variables)
    if not _is_http_url(variables[endpoint]):
        return f"{endpoint} must be an http or https URL, such as http://collector:4318."
    protocol = _get_exporter_variable(variables, "PROTOCOL")
    if variables.get(protocol, "http/protobuf") != "http/protobuf":
        return f"{protocol} must be http/protobuf, which collectors usually accept on port 4318."
    for option in ("CERTIFICATE", "CLIENT_CERTIFICATE", "CLIENT_KEY"):
        name = _get_exporter_variable(variables, option)
        if name in variables and not _is_readable(variables[name]):
            return f"{name} must be the path of a readable PEM file."
    if _is_accepted_by_sdk(variables):
        return None
    accepted = {endpoint: variables[endpoint]}
    for name in sorted(variables):
        accepted[name] = variables[name]
        if not _is_accepted_by_sdk(accepted):
            break
    return f"{name} has a value that the OpenTelemetry SDK rejects, so correct it or unset it."


def _get_exporter_variable(variables: Mapping[str, str], option: str) -> str:
    """Return the name of the variable that applies. The one for traces takes precedence."""
    specific = f"{_EXPORTER}TRACES_{option}"
    return specific if specific in variables else _EXPORTER + option


def _is_http_url(text: str) -> bool:
    try:
        url = urlsplit(text)
        has_address = bool(url.hostname) and url.port != 0
    except ValueError:
        return False
    return (
        has_address and url.scheme in ("http", "https") and text.isprintable() and " " not in text
    )


def _is_readable(path: str) -> bool:
    return os.path.isfile(path) and os.access(path, os.R_OK)  # noqa: PTH113 - Path.is_file can raise.


def _is_accepted_by_sdk(variables: Mapping[str, str]) -> bool:
    with _replace_variables(variables), _capture_sdk_warnings() as warnings:
        try:
            provider = tracing.make_tracer_provider(variables)
        except Exception:  # noqa: BLE001 - The SDK raises many types, and its text can hold a secret.
            return False
        if provider is not None:
            provider.shutdown()
        return not warnings.getvalue()


@contextmanager
def _replace_variables(variables: Mapping[str, str]) -> Iterator[None]:
    original = {name: os.environ.pop(name) for name in list(os.environ) if name.startswith("OTEL_")}
    os.environ.update(variables)
    try:
        yield
    finally:
        for name in variables:
            del os.environ[name]
        os.environ.update(original)


@contextmanager
def _capture_sdk_warnings() -> Iterator[io.StringIO]:
    logger, output = logging.getLogger("opentelemetry"), io.StringIO()
    handler = logging.StreamHandler(output)
    handler.setLevel(logging.WARNING)
    propagate, logger.propagate = logger.propagate, False
    logger.addHandler(handler)
    try:
        yield output
    finally:
        logger.removeHandler(handler)
        logger.propagate = propagate
