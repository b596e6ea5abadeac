"""Start a run's database (SQLite, a server or a cluster) and the proxies in front of it."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass, field
from pathlib import Path

from tests.simulations.chaos.proxy import Proxy
from tests.support.databases.group import Group, start_group
from tests.support.databases.servers import DatabaseServer, start

USER = "mail"
SETTLED_SECONDS = 60.0
MEMBERS = "performance_schema.replication_group_members"


@dataclass
class Storage:
    """A run's database. `proxied_url` is its URL through the proxies, and `url` bypasses them.

    In a cluster, `between` holds the proxy through which the others reach each member.
    """

    database: str
    proxied_url: str
    proxies: list[Proxy] = field(default_factory=list)
    server: DatabaseServer | None = None
    group: Group | None = None
    between: list[Proxy] = field(default_factory=list)

    @property
    def url(self) -> str:
        """The direct URL of the current primary."""
        if self.group is not None:
            return self.group.primary().url + self.database
        return self.proxied_url if self.server is None else self.server.url + self.database

    @property
    def urls(self) -> list[str]:
        """The direct URLs of all members, after waiting for them to catch up."""
        if self.group is None:
            return [self.url]
        self.group.wait_until_alike(SETTLED_SECONDS)
        return [member.url + self.database for member in self.group.members]


@contextmanager
def start_storage(
    backend: str,
    folder: Path,
    *,
    database: str,
    server: DatabaseServer | None = None,
    options: Sequence[str] = (),
) -> Iterator[Storage]:
    """Start an empty database and stop it afterwards, or raise Unavailable.

    Pass `server` to use a running server with a migrated database. `options` are server options in
    the form `--name=value`.
    """
    with ExitStack() as stack:
        if backend == "sqlite":
            yield Storage(database, f"sqlite:///{folder / 'restante.db'}")
            return
        group, is_there = None, False
        between: list[Proxy] = []

        def add_member_proxy(port: int) -> int:
            between.append(Proxy(port))
            stack.callback(between[-1].close)
            return between[-1].port

        if backend == "cluster":
            group = start_group(folder / backend, options=options, between=add_member_proxy)
            stack.callback(group.kill)
            stack.enter_context(group.watched())
        elif server is None:
            server = start(backend, folder / backend, options=options)
            stack.callback(server.kill)
        else:
            is_there = True
        first = group.primary() if group else server
        assert first is not None
        if not is_there:
            first.create_database(database)
        _create_user(first, database, is_group=group is not None)
        proxies = [Proxy(one.port) for one in (group.members if group else [first])]
        for proxy in proxies:
            stack.callback(proxy.close)
        hosts = ",".join(f"127.0.0.1:{proxy.port}" for proxy in proxies)
        proxied_url = f"mysql+pymysql://{USER}@{hosts}/{database}"
        yield Storage(database, proxied_url, proxies, server, group, between)


def _create_user(server: DatabaseServer, database: str, *, is_group: bool) -> None:
    """Create a user that, unlike root, is subject to `read_only`."""
    for host in ("localhost", "%"):
        server.execute(f"CREATE USER IF NOT EXISTS '{USER}'@'{host}'")
        server.execute(f"GRANT ALL ON `{database}`.* TO '{USER}'@'{host}'")
        if is_group:
            server.execute(f"GRANT SELECT ON {MEMBERS} TO '{USER}'@'{host}'")
