"""Decide whether a database error is caused by the connection, the configuration or one row.

An unknown error counts as a failure of the connection, because retrying it loses nothing. So does a
read-only server, which is normal during a failover.
"""

from __future__ import annotations

import re
from typing import NamedTuple

from restante_agent.errors import ConfigurationError, RestanteError, Unreachable
from restante_agent.outbox.schema import OUTBOX, POISON


class DatabaseUnavailable(Unreachable):
    """A statement failed in the application's database, and may succeed on a new connection."""


class DatabaseMisconfigured(ConfigurationError):
    """The URL, the privileges or the tables are wrong, so retrying cannot help."""


class InvalidRowText(RestanteError):
    """A row has text that cannot be converted between UTF-8 and the database's encoding."""


class _Mistake(NamedTuple):
    """An error in the configuration.

    Attributes:
        codes: PostgreSQL's SQLSTATEs, MySQL's error numbers and SQLite's error names.
        pattern: Matches errors without a code of their own, such as all that libpq has on connecting.
    """

    codes: tuple[str | int, ...]
    pattern: str
    remedy: str


_ROW_CODES = ("22021", "22P05", 1300, 1366)
_MISTAKES = (
    _Mistake(
        ("42501", 1044, 1142, 1143),
        r"permission denied for database",
        f"Grant this database user SELECT, INSERT, UPDATE and DELETE on {OUTBOX}, and all but "
        f"DELETE on {POISON}. For `outbox init` or the leak test, grant CREATE, ALTER and DROP too "
        "(on PostgreSQL, CREATE on the schema).",
    ),
    _Mistake(
        (1045, 1130, 1698, 1820, 1862, 3118, 4151),
        r'authentication failed|no password supplied|pg_hba\.conf|role ".*" (does not|is not)',
        "Check the user name and password in the URL, and that the user may log in from this host.",
    ),
    _Mistake(
        ("3F000", 1046, 1049),
        r'database ".*" does not exist|no such database',
        "Check the database name and the schema in the URL.",
    ),
    _Mistake(
        ("42P01", "42703", "42804", "42883", 1054, 1146, 1176),
        r"no such (table|column)|has no column named",
        "Run `restante-agent outbox check` to see what is wrong with the tables.",
    ),
    _Mistake(
        (),
        r"unsupported startup parameter",
        "Remove the schema and `options` from the URL, because the connection pooler rejects "
        "them. Use `ALTER ROLE name SET search_path = schema` instead.",
    ),
    _Mistake(
        (),
        r"invalid (connection option|\S+ value|value for|command-line)|bad value for|unrecognized conf",
        "Remove or correct this parameter in the URL. The relay accepts `schema` and the "
        "parameters of libpq.",
    ),
    _Mistake(
        (3159,),
        r"certificate (verify failed|file|for)|(does not|doesn't) support (SSL|it)",
        "Check the TLS mode and the CA file in the URL.",
    ),
    _Mistake(
        ("SQLITE_NOTADB", "SQLITE_CANTOPEN", "SQLITE_READONLY", "SQLITE_READONLY_DIRECTORY"),
        r"database disk image is malformed",
        "Check that the URL names an intact SQLite file, and that this user may write to the file "
        "and its folder.",
    ),
)


def classify_error(error: BaseException | None, message: str) -> RestanteError:
    """Return the error to raise for a driver's error, with `message` and any remedy as its text."""
    code = next(iter(getattr(error, "args", ())), None)
    if not isinstance(code, int):  # MySQL's SQLSTATEs are less precise than its numbers.
        code = getattr(error, "sqlstate", None) or getattr(error, "sqlite_errorname", None)
    if code in _ROW_CODES or isinstance(error, UnicodeDecodeError):
        return InvalidRowText(message)
    for mistake in _MISTAKES:
        if code in mistake.codes or re.search(mistake.pattern, str(error)):
            return DatabaseMisconfigured(f"{message}. {mistake.remedy}")
    return DatabaseUnavailable(message)
