"""Format log records as text or JSON with structlog, and keep secrets out of them.

Code logs with the standard `logging` module, so the engine does not depend on structlog:

    log.warning("The job failed.", extra={"tag": "job_failed", "times": 3})

`tag` is the stable name to search for. Pass ids as fields, and never pass payloads or secrets.
If `logging` reserves a field's name, add an underscore: `name_` is written as `name`.
"""

from __future__ import annotations

import logging
import re
import sys
import traceback
from typing import Literal

import orjson
from sqlalchemy.exc import SQLAlchemyError
from structlog.processors import JSONRenderer, LogfmtRenderer
from structlog.stdlib import ExtraAdder, ProcessorFormatter
from structlog.typing import EventDict, Processor

from restante.errors import RestanteError
from restante_server.error_reports import LoggedError, hide_locals_in_logs
from restante_server.escaping import escape_unprintable

LogFormat = Literal["text", "json"]

_QUERY = re.compile(r"\?[^\s'\"]+")
# Requiring "=" leaves SQL placeholders such as "VALUES (?)" intact.
_QUERY_WITH_VALUES = re.compile(r"\?[^\s'\"=?]*=[^\s'\"]*")
# gunicorn quotes a malformed request after this prefix.
_MALFORMED_REQUEST = re.compile(r"^(Invalid request from ip=\S+: [^:'\"]*).*", re.DOTALL)
_QUOTED = re.compile(r"'[^']*'|\"[^\"]*\"")
_ERRORS_WITH_SAFE_TEXT = (OSError, AttributeError, TypeError, NameError, ImportError)
"""The text of these errors describes the program, not the data that a client sent."""
_MAX_CHAINED_ERRORS = 10

_add_extra = ExtraAdder()
_render_pairs = LogfmtRenderer(bool_as_flag=False)
_render_json = JSONRenderer(lambda entry, **options: orjson.dumps(entry, **options).decode())
_time_formatter = logging.Formatter()


def configure_logging(log_format: LogFormat) -> None:
    """Write this process's log to standard error, unless logging is already configured."""
    hide_locals_in_logs()
    handler = logging.StreamHandler(sys.stderr)
    handler.setFormatter(make_formatter(log_format))
    logging.basicConfig(level=logging.INFO, handlers=[handler])


def make_formatter(log_format: LogFormat) -> logging.Formatter:
    """Create a formatter that redacts each record and renders it as text or as a JSON object."""
    render: Processor = _to_json if log_format == "json" else _to_text
    return ProcessorFormatter(processors=[_collect_fields, _redact, render])


def _collect_fields(logger: logging.Logger, method: str, entry: EventDict) -> EventDict:
    """Add the record's fields. Records of other libraries have no `tag`, and their extras are dropped."""
    record = entry["_record"]
    extra = _add_extra(logger, method, {"_record": record}) if hasattr(record, "tag") else {}
    entry["fields"] = {
        name.removesuffix("_"): value
        for name, value in extra.items()
        if name not in ("_record", "message", "asctime")  # Other formatters set the last two.
    }
    return entry


def _redact(_logger: logging.Logger, _method: str, entry: EventDict) -> EventDict:
    """Remove query strings, the content of malformed requests, and exception text that can hold data."""
    entry["event"] = _MALFORMED_REQUEST.sub(r"\1", _QUERY.sub("?[removed]", entry["event"]))
    entry["fields"] = {
        name: _remove_queries(value) if isinstance(value, str) else value
        for name, value in entry["fields"].items()
    }
    _, error, _ = entry.pop("exc_info", (None, None, None))
    was_raised = not isinstance(error, LoggedError)
    entry["traceback"] = _remove_queries(_format_error_chain(error)) if was_raised else ""
    return entry


def _to_text(logger: logging.Logger, method: str, entry: EventDict) -> str:
    """Render `time LEVEL logger tag key=value - message`, followed by any traceback."""
    record, fields = entry["_record"], entry["fields"]
    parts = [_time_formatter.formatTime(record), record.levelname, record.name]
    if "tag" in fields:
        parts += [fields.pop("tag"), _render_pairs(logger, method, fields), "-"]
    line = " ".join(filter(None, [*parts, entry["event"].replace("\n", "\n  ")]))
    return escape_unprintable(f"{line}\n{entry['traceback']}".rstrip("\n"), keep="\n")


def _to_json(logger: logging.Logger, method: str, entry: EventDict) -> str:
    """Render one object with `at`, `level`, `logger`, `message`, `tag` and the record's fields."""
    record = entry["_record"]
    line = {
        "at": _time_formatter.formatTime(record, "%Y-%m-%dT%H:%M:%S%z"),
        "level": record.levelname,
        "logger": record.name,
        "message": entry["event"],
        "tag": None,
        **entry["fields"],
    }
    if entry["traceback"]:
        line["error"] = entry["traceback"]
    return escape_unprintable(str(_render_json(logger, method, line)))


def _remove_queries(text: str) -> str:
    return _QUERY_WITH_VALUES.sub("?[removed]", text)


def _format_error_chain(error: BaseException | None) -> str:
    """Format the tracebacks of an error and its causes, oldest first."""
    chain: list[str] = []
    while error is not None and len(chain) < _MAX_CHAINED_ERRORS:
        chain.append("".join([*traceback.format_tb(error.__traceback__), _describe_error(error)]))
        error = error.__cause__ or (None if error.__suppress_context__ else error.__context__)
    return "\n-- then --\n".join(reversed(chain))


def _describe_error(error: BaseException) -> str:
    """Return the error's type, and as much of its text as cannot contain a client's data."""
    kind = f"{type(error).__module__}.{type(error).__qualname__}"
    if isinstance(error, SQLAlchemyError) or kind.startswith(("pymysql.", "sqlite3.")):
        return f"{kind}: {_QUOTED.sub('…', str(error))}"
    if isinstance(error, RestanteError):
        return f"{kind}: {error.default_detail()}"  # The actual detail can quote the request.
    return f"{kind}: {error}" if isinstance(error, _ERRORS_WITH_SAFE_TEXT) else kind
