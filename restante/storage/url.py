"""Parse and validate database URLs, in the forms that hosting providers show.

A MySQL URL may list the members of a replication group (see `mysql.failover`), as in
`mysql://user:password@db1,db2:3307,[fd00::3]/name`. `mysql.options` reads its query parameters.
Error messages continue a sentence that starts with the setting's name, and never quote a password.
"""

from __future__ import annotations

import re
from dataclasses import dataclass, field
from urllib.parse import unquote, unquote_plus

from sqlalchemy import URL, make_url
from sqlalchemy.exc import ArgumentError

from restante.hosts import is_loopback
from restante.storage.mysql.options import ConnectionOptions, parse_options

DEFAULT_PORT = 3306
_BACKENDS = {"mysql": "mysql", "mysql2": "mysql", "mariadb": "mariadb", "sqlite": "sqlite"}
_SCHEME = re.compile(r"(?:jdbc:)?(\w+)(\+\w+)?://(.*)", re.DOTALL | re.IGNORECASE)
_HOST = r"(?:\[([0-9A-Fa-f:.]+(?:%[\w.]+)?)\]|((?:[\w-]{1,63}\.)*[\w-]{1,63}\.?))(?::([0-9]{1,5}))?"
_LOCATION = re.compile(
    rf"(?P<hosts>{_HOST}(?:,{_HOST})*)?(?:/(?P<name>[^@/?#]*))?(?:\?(?P<query>.*))?", re.DOTALL
)
_MALFORMED = (
    "is not a valid database URL. Use mysql://user:password@host:port/name, with an IPv6 address "
    "in square brackets"
)
_NO_NAME = (
    "has no database name. Add the name, or the path of the SQLite file, after the last slash"
)


@dataclass(frozen=True, slots=True)
class DatabaseUrl:
    """A parsed database URL.

    Attributes:
        url: The SQLAlchemy URL of the first host.
        hosts: All hosts with their ports. Empty for SQLite, and for a MySQL URL without a host.
        options: The meaning of a MySQL URL's query parameters.
    """

    url: URL = field(repr=False)
    hosts: tuple[tuple[str, int], ...] = ()
    options: ConnectionOptions = field(default_factory=ConnectionOptions)

    @property
    def location(self) -> str:
        """The hosts and database name, independent of host order and without credentials."""
        server = self.options.unix_socket or f"{self.url.host}|{self.url.port}"
        if len(self.hosts) > 1:
            server = ",".join(f"{host}:{port}" for host, port in sorted(self.hosts))
        return f"{server}|{self.url.database}"

    @property
    def display_url(self) -> str:
        """The URL for display, without the password and the options, which may contain secrets."""
        servers = ",".join(f"[{h}]:{p}" if ":" in h else f"{h}:{p}" for h, p in self.hosts)
        user = f"{self.url.username}@" if self.url.username else ""
        socket = f"?unix_socket={self.options.unix_socket}" if self.options.unix_socket else ""
        return f"{self.url.drivername}://{user}{servers}/{self.url.database}{socket}"

    @property
    def identity(self) -> str:
        """The backend name followed by `location`."""
        return f"{self.url.get_backend_name()}|{self.location}"

    @property
    def is_local(self) -> bool:
        """Whether connections use a Unix socket or a loopback address."""
        return bool(self.options.unix_socket) or all(is_loopback(host) for host, _ in self.hosts)


def parse_database_url(text: str) -> DatabaseUrl:
    """Parse a database URL. Raises ValueError if Restante does not support it."""
    match = _SCHEME.fullmatch(text.strip())
    if match is None:
        raise ValueError(_MALFORMED)
    scheme, driver, rest = match.groups(default="")
    backend = _BACKENDS.get(scheme.lower())
    if backend is None:
        raise ValueError(
            "uses an unsupported database. Start the URL with mysql://, mariadb:// or sqlite:///"
        )
    if backend == "sqlite":
        return DatabaseUrl(_parse_sqlite_url(rest))
    if re.search("[\ud800-\udfff]", rest):
        raise ValueError("is not valid UTF-8. Save the setting with that encoding")
    user, password, location = _split_credentials(rest)
    if "=" in location["name"]:
        raise ValueError(
            "has a parameter in the database name. Start the parameters with ?, and separate them "
            "with &"
        )
    hosts = _parse_hosts(location["hosts"] or "")
    if backend == "mariadb" and len(hosts) > 1:
        raise ValueError(
            "lists several hosts, which works only with MySQL Group Replication. Start the URL "
            "with mysql://, or list one host"
        )
    query = _parse_query(location["query"] or "")
    options = parse_options(query)
    if options.unix_socket and len(hosts) > 1:
        raise ValueError("has both a Unix socket and several hosts. Remove one or the other")
    host, port = hosts[0] if hosts else (None, None)
    user = _take_credential(query, "user", user)
    password = _take_credential(query, "password", password)
    name = unquote(location["name"])
    url = URL.create(backend + driver, user or None, password or None, host, port, name, query)
    return DatabaseUrl(url, tuple((host, port or DEFAULT_PORT) for host, port in hosts), options)


def check_database_url(text: str) -> str:
    """Return the URL unchanged, or raise ValueError if it or one of its TLS files is unusable."""
    parse_database_url(text).options.tls.create_context()
    return text


def _parse_sqlite_url(rest: str) -> URL:
    try:
        url = make_url(f"sqlite://{rest}")
    except (ArgumentError, ValueError):
        raise ValueError(_MALFORMED) from None
    if url.host or url.username or url.port:
        raise ValueError(
            "has a host, which SQLite does not use. Write sqlite:///relative/path or "
            "sqlite:////absolute/path"
        )
    if not url.database:
        raise ValueError(_NO_NAME)
    if url.database.removeprefix("file:") == ":memory:" or url.query.get("mode") == "memory":
        raise ValueError(
            "is an in-memory SQLite database, which loses all events at exit. Use a file instead"
        )
    if url.query:
        raise ValueError("has parameters, which Restante does not support for SQLite. Remove them")
    return url


def _split_credentials(rest: str) -> tuple[str, str, re.Match[str]]:
    """Return the user, the password and the location that follows them.

    The user and password may contain any character unencoded, as long as exactly one `@` is
    followed by a valid host and database name.
    """
    starts = [0, *(index + 1 for index, character in enumerate(rest) if character == "@")]
    locations = [match for start in starts if (match := _LOCATION.fullmatch(rest, start))]
    complete = [match for match in locations if match["name"]]
    if not complete:
        raise ValueError(_NO_NAME if locations else _MALFORMED)
    # An option always has a value, so in `u:p@a/b?c@host/name` the `?c` belongs to the password.
    complete = [m for m in complete if "=" in (m["query"] or "=").partition("@")[0]] or complete
    if len(complete) > 1:
        raise ValueError("is ambiguous. Write every @ in the password and the parameters as %40")
    user, _, password = rest[: max(complete[0].pos - 1, 0)].partition(":")
    return _decode_credential(user), _decode_credential(password), complete[0]


def _decode_credential(text: str) -> str:
    try:
        return unquote(text, errors="strict")
    except UnicodeDecodeError:  # The text was not percent-encoded, as in `50%far`.
        return text


def _take_credential(query: dict[str, str], name: str, given: str) -> str:
    """Return the user or password, and remove it from the query, where JDBC URLs have it."""
    for key in [key for key in query if key.lower() == name]:
        value = query.pop(key)
        if given and value != given:
            raise ValueError(f"gives the {name} twice. Remove the parameter {key}")
        given = value
    return given


def _parse_hosts(text: str) -> list[tuple[str, int | None]]:
    hosts = [
        (unquote(ipv6) or name, int(port) if port else None)
        for ipv6, name, port in re.findall(_HOST, text)
    ]
    if any(port is not None and not 0 < port < 65536 for _, port in hosts):
        raise ValueError("has an invalid port. Use a number from 1 to 65535")
    if len({(host, port or DEFAULT_PORT) for host, port in hosts}) < len(hosts):
        raise ValueError("lists a host twice. Remove the duplicate")
    return hosts


def _parse_query(text: str) -> dict[str, str]:
    query: dict[str, str] = {}
    for pair in filter(None, text.split("&")):
        name, equals, value = pair.partition("=")
        if not equals:
            raise ValueError(
                "has a parameter without a value. Write parameters as name=value, and an & in a "
                "value as %26"
            )
        value = _decode_credential(value) if "password" in name.lower() else unquote_plus(value)
        if query.setdefault(name, value) != value:
            raise ValueError("gives two different values for one parameter. Remove one of them")
    return query
