"""Translate the database URL of an application's framework for the relay's drivers."""

from __future__ import annotations

import re

from sqlalchemy import URL, make_url
from sqlalchemy.exc import ArgumentError

from restante_agent.errors import ConfigurationError
from restante_agent.outbox.schema import MYSQL, POSTGRESQL, SQLITE, URL_FORMAT, Dialect

_Options = dict[str, str | tuple[str, ...]]

# These configure another library's pool or driver. None of them affects TLS or selects the data.
_FOREIGN_OPTION = re.compile(
    r"""
    connection_limit | pgbouncer | socket_timeout | max_(idle_)?connection_lifetime  # Prisma
    | (prepared_)?statement_cache_size | command_timeout                             # asyncpg
    | pool | encoding | reconnect | prepared_statements | checkout_timeout           # Rails
    | conn_max_age | conn_health_checks | atomic_requests                            # Django
    | serverVersion | charset                                                        # Doctrine
    | ApplicationName | prepareThreshold | reWriteBatched\w+ | socketTimeout         # JDBC
    | pool_\w+ | TimeZone                                                            # Go
    | connectionLimit | uselibpqcompat | supa                                        # Node.js
    """,
    re.VERBOSE | re.IGNORECASE,
)
_SQLITE_PATH = re.compile(r"^(?:file:(?://)?|sqlite3?:(?!//))")
_SEARCH_PATH_OPTIONS = ("currentSchema", "search_path", "schema_search_path")
_SSL_MODES = {
    **dict.fromkeys(("true", "1", "strict"), "verify-full"),
    **dict.fromkeys(("false", "0"), "disable"),
    "no-verify": "require",
}


def parse_url(given: str, dialect: Dialect) -> URL:
    """Return the URL with the relay's driver and its options, or raise ConfigurationError."""
    invalid = ConfigurationError(f"The database URL is invalid. {URL_FORMAT}")
    try:
        url = make_url(_SQLITE_PATH.sub("sqlite:///", given.removeprefix("jdbc:")))
    except (ArgumentError, ValueError):
        raise invalid from None
    if dialect is SQLITE and (url.host or url.database in (None, "", ":memory:")):
        raise invalid
    # After an unescaped @, the rest of the password would appear in messages as another part.
    after_host = given.partition("://")[2].partition(":")[2].partition("@")[2]
    if url.password is not None and "@" in after_host:
        raise invalid
    options = {k: value for k, value in url.query.items() if not _FOREIGN_OPTION.fullmatch(k)}
    repeated = {name for name, value in options.items() if not isinstance(value, str)}
    if repeated and (dialect is MYSQL or repeated != {"host"}):
        raise ConfigurationError("The database URL repeats a parameter. Remove one of them.")
    if dialect is POSTGRESQL:
        options["client_encoding"] = "utf8"
        _translate_tls(options)
        _translate_schema(options)
        if repeated or "," in options.get("host", url.host or ""):
            options.setdefault("target_session_attrs", "read-write")  # Skip the standby servers.
    return url.set(drivername=dialect.driver, query=options)


def _translate_tls(options: _Options) -> None:
    """Replace the TLS parameters of asyncpg, node-postgres and Prisma with those of libpq."""
    accept = options.pop("sslaccept", None)
    if accept and "sslcert" in options and "sslkey" not in options:
        options.setdefault("sslrootcert", options.pop("sslcert"))  # For Prisma, it is the CA file.
    mode = options.pop("ssl", None) or options.get("sslmode")
    if mode := mode if accept in (None, "accept_invalid_certs") else accept:
        options["sslmode"] = _SSL_MODES.get(str(mode), mode)


def _translate_schema(options: _Options) -> None:
    paths = [str(options.pop(name)) for name in _SEARCH_PATH_OPTIONS if name in options]
    # Prisma adds schema=public by default, and a connection pooler may reject a search path.
    if (schema := str(options.pop("schema", "public"))) != "public":
        paths.append('"{}"'.format(schema.replace('"', '""')))
    if paths:
        escaped = re.sub(r"[\\\s]", r"\\\g<0>", ",".join(paths))
        options["options"] = f"{options.get('options', '')} -csearch_path={escaped}".lstrip()
