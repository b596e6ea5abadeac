"""Test that logs omit query strings and request data."""

from __future__ import annotations

import json
import logging
import sys

import pymysql
import pytest
from sqlalchemy.exc import IntegrityError

from restante.errors import NotFound, RecipientRefused
from restante_server.logs import make_formatter

pytestmark = pytest.mark.quick

TEXT, JSON = make_formatter("text"), make_formatter("json")


@pytest.mark.parametrize(
    ("line", "args", "written"),
    [
        (
            "Error handling request %s %s",
            ("GET", "/a/subscribe?ticket=rstt_x&after_cursor=1"),
            "Error handling request GET /a/subscribe?[removed]",
        ),
        (
            "Invalid request from ip=192.0.2.7: Invalid Request Line 'GET /a?ticket=rstt_x HTTP/9'",
            (),
            "Invalid request from ip=192.0.2.7: Invalid Request Line ",
        ),
        (
            "Invalid request from ip=::1: Invalid HTTP Header: 'AUTHORIZATION\\x00: Bearer secret'",
            (),
            "Invalid request from ip=::1: Invalid HTTP Header",
        ),
        ("100% of workers? None", (), "100% of workers? None"),
        ("Worker (pid:%s) was sent SIGKILL!", (7,), "Worker (pid:7) was sent SIGKILL!"),
    ],
)
def test_gunicorn_messages_are_redacted(line: str, args: tuple[object, ...], written: str) -> None:
    record = logging.LogRecord("gunicorn.error", logging.ERROR, "", 0, line, args, None)
    assert TEXT.format(record).endswith(f" ERROR gunicorn.error {written}")
    assert json.loads(JSON.format(record))["message"] == written


def raised(error: Exception, *, while_handling: Exception | None = None) -> logging.LogRecord:
    """Return a log record for an exception, optionally chained to another."""
    try:
        try:
            raise while_handling or error
        except Exception as before:
            if while_handling is not None:
                raise error from before
            raise
    except Exception:  # noqa: BLE001 - any error has to be written
        record = logging.LogRecord("x", logging.ERROR, "", 0, "It failed.", (), sys.exc_info())
        vars(record).update(tag="request_failed", request_id="r1", cause="ours")
        return record


@pytest.mark.parametrize(
    ("error", "expected"),
    [
        (KeyError("planted"), "builtins.KeyError"),
        (ValueError("invalid literal: 'planted'"), "builtins.ValueError"),
        (NotFound(), f"restante.errors.NotFound: {NotFound().detail}"),
        (
            RecipientRefused(recipients=["planted"]),
            f"restante.errors.RecipientRefused: {RecipientRefused.default_detail()}",
        ),
        (OSError("GET /a?ticket=planted failed"), "builtins.OSError: GET /a?[removed] failed"),
        (TypeError("unhashable type"), "builtins.TypeError: unhashable type"),
        (
            pymysql.err.IntegrityError(1062, "Duplicate entry 'planted' for key 'x'"),
            "pymysql.err.IntegrityError: (1062, …)",
        ),
    ],
)
def test_exception_is_logged_without_request_data(error: Exception, expected: str) -> None:
    text = TEXT.format(raised(error))
    assert "request_failed request_id=r1" in text
    assert "in raised\n    raise while_handling or error" in text
    assert text.endswith(expected)
    assert "planted" not in text


def test_chained_exceptions_and_sql_are_logged() -> None:
    cause = pymysql.err.IntegrityError(1062, "Duplicate entry 'planted' for key 'x'")
    text = TEXT.format(
        raised(IntegrityError("INSERT INTO t VALUES (?)", {}, cause), while_handling=cause)
    )
    assert "planted" not in text
    assert text.index("pymysql.err.IntegrityError") < text.index("-- then --")
    assert "[SQL: INSERT INTO t VALUES (?)]" in text.partition("-- then --")[2]


def test_json_format_includes_fields_and_error() -> None:
    line = json.loads(JSON.format(raised(KeyError("planted"))))
    assert {name: line[name] for name in ("level", "logger", "tag", "request_id", "cause")} == {
        "level": "ERROR",
        "logger": "x",
        "tag": "request_failed",
        "request_id": "r1",
        "cause": "ours",
    }
    assert line["message"] == "It failed."
    assert line["error"].endswith("KeyError")
    assert "planted" not in str(line)


def test_fields_keep_their_types_and_cannot_forge_lines_or_other_fields() -> None:
    fields = {"tag": "job", "name_": "sample", "times": 3, "detail": "a status=200\nb"}
    record = logging.makeLogRecord({"msg": "It failed.", **fields})
    assert TEXT.format(record).endswith(
        r'job name=sample times=3 detail="a status=200\nb" - It failed.'
    )
    line = json.loads(JSON.format(record))
    assert (line["name"], line["times"], line["detail"]) == ("sample", 3, fields["detail"])
    assert "status" not in line


@pytest.mark.parametrize("formatter", [TEXT, JSON], ids=["text", "json"])
def test_secrets_in_fields_and_cached_tracebacks_are_removed(formatter: logging.Formatter) -> None:
    record = raised(KeyError("planted"))
    vars(record).update(detail="https://example.com/?token=planted")
    assert "planted" in logging.Formatter().format(record)  # This caches the raw traceback.
    assert "planted" not in formatter.format(record)
    other_library = logging.makeLogRecord({"msg": "Sent.", "password": "planted"})
    assert "planted" not in formatter.format(other_library)


@pytest.mark.slow
def test_control_characters_are_escaped() -> None:
    text = "\x1b[2J\x9b\r\u202e"
    record = raised(OSError(text))
    vars(record).update(msg=text, cause=text)
    assert TEXT.format(record).replace("\n", "").isprintable()
    assert JSON.format(record).isprintable()
    assert json.loads(JSON.format(record))["cause"] == text
