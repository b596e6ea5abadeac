"""Test which database errors count as temporary refusals."""

from __future__ import annotations

import sqlite3
from unittest.mock import Mock

import pymysql
import pytest
from sqlalchemy.exc import DBAPIError

from restante.errors import OutcomeUnknown
from restante.storage.failures import Refusal, classify
from restante.storage.transaction import commit

pytestmark = pytest.mark.quick


@pytest.mark.parametrize(
    ("code", "sqlstate", "refusal"),
    [
        (1203, "42000", Refusal.LIMIT),
        (1114, "HY000", Refusal.DISK_FULL),
        (1792, "25006", Refusal.READ_ONLY),
        (1881, "HY000", Refusal.READ_ONLY),
        (1878, "HY000", Refusal.DISK_FULL),
        (6400, "HY000", Refusal.UNAVAILABLE),
        (1969, "70100", Refusal.UNAVAILABLE),
        (3024, "HY000", Refusal.UNAVAILABLE),
        (9006, "Y0000", Refusal.UNAVAILABLE),
        # The SQLSTATE class decides for a code that is not listed.
        (7777, "08004", Refusal.UNAVAILABLE),
        (7777, "40001", Refusal.CONFLICT),
        # Bad syntax, a missing table or column, a duplicate, a long value and a missing value.
        (1064, "42000", None),
        (1146, "42S02", None),
        (1054, "42S22", None),
        (1062, "23000", None),
        (1406, "22001", None),
        (1364, "HY000", None),
    ],
)
def test_error_is_classified(code: int, sqlstate: str, refusal: Refusal | None) -> None:
    error = pymysql.OperationalError(code, "The message.")
    vars(error)["sqlstate"] = sqlstate
    assert classify(error) is refusal


def test_quoted_value_is_not_mistaken_for_a_full_disk() -> None:
    error = pymysql.IntegrityError(1062, "Duplicate entry 'disk is full'")
    vars(error)["sqlstate"] = "23000"
    assert classify(error) is None


@pytest.mark.parametrize(
    ("message", "raised"),
    [
        ("Got error 149 - 'Lock deadlock; Retry transaction' during COMMIT", DBAPIError),
        ('Got error 5 "Input/output error" during COMMIT', OutcomeUnknown),
    ],
)
def test_engine_error_during_commit_is_retried_only_after_a_conflict(
    message: str, raised: type[Exception]
) -> None:
    with pytest.raises(raised):
        commit(failing_session(pymysql.OperationalError(1180, message)))


def test_sqlite_io_error_during_commit_has_an_unknown_outcome() -> None:
    error = sqlite3.OperationalError("disk I/O error")
    error.sqlite_errorcode = sqlite3.SQLITE_IOERR_FSYNC
    with pytest.raises(OutcomeUnknown):
        commit(failing_session(error))


def failing_session(error: Exception) -> Mock:
    return Mock(commit=Mock(side_effect=DBAPIError(None, None, error)))
