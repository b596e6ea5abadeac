"""Test a server that is configured as hosting providers do: TLS, limits and unusual defaults."""

from __future__ import annotations

import json
import shutil
import tempfile
import uuid
from collections import Counter
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path
from urllib.parse import quote

import pytest
import trustme
from sqlalchemy import text
from sqlalchemy.exc import DBAPIError

from restante.errors import Overloaded
from restante.storage.engine import make_engine
from restante.storage.mysql.connector import RECYCLE_SECONDS
from restante.storage.transaction import Database
from restante.storage.url import check_database_url
from restante_agent.outbox import database as outbox
from restante_agent.outbox.database import DatabaseMisconfigured
from restante_server.cli.connection_check import ConnectionReport, describe_connection
from tests.blueprints.support.a2a import answer
from tests.support.databases import servers
from tests.support.databases.proxy import database_proxy
from tests.support.deployment import Deployment
from tests.support.serving import RestanteCommand, Serve
from tests.support.world import open_world, verbs

pytestmark = [pytest.mark.servers_only, pytest.mark.slow]

PASSWORD = "p@ss:w/or?d #1 100% für 日本"
IDENTITY = "certificate and host name"


@dataclass
class ManagedServer:
    """A server whose certificate names `localhost`, with the migrated database `mail`."""

    server: servers.DatabaseServer
    files: Path

    def create_user(self, options: str = "", *, suffix: str = "") -> str:
        """Create an account that has never logged in, and return its name."""
        user = f"u{uuid.uuid4().hex[:8]}{suffix}"
        self.server.execute(f"CREATE USER '{user}' IDENTIFIED BY '{PASSWORD}' {options}")
        self.server.execute(f"GRANT ALL ON mail.* TO '{user}'")
        return user

    def url(self, user: str, query: str = "", *, host: str = "127.0.0.1") -> str:
        """Return a URL. In `query`, `FILES` stands for the folder with the certificates."""
        query = query.replace("FILES", str(self.files))
        return f"mysql://{user}:{quote(PASSWORD, safe='')}@{host}:{self.server.port}/mail?{query}"

    @contextmanager
    def switched_on(self, variable: str) -> Iterator[None]:
        """Turn on a global variable for the duration of the block."""
        with self.server.connect() as connection:
            connection.query(f"SET GLOBAL {variable} = ON")
            try:
                yield
            finally:
                connection.query(f"SET GLOBAL {variable} = OFF")


@pytest.fixture(scope="module")
def managed(backend: str) -> Iterator[ManagedServer]:
    folder = Path(tempfile.mkdtemp(prefix="restante-"))  # A socket's path must be short.
    ca = trustme.CA()
    ca.cert_pem.write_to_path(folder / "ca.pem")
    trustme.CA().cert_pem.write_to_path(folder / "other-ca.pem")
    for name, host in (("server", "localhost"), ("client", "client.example")):
        issued = ca.issue_cert(host)
        issued.cert_chain_pems[0].write_to_path(folder / f"{name}.pem")
        issued.private_key_pem.write_to_path(folder / f"{name}.key")
    options = [
        *(f"--ssl-ca={folder}/ca.pem", f"--ssl-cert={folder}/server.pem"),
        f"--ssl-key={folder}/server.key",
        *("--sql-mode=ANSI,NO_BACKSLASH_ESCAPES", "--default-time-zone=+09:30"),
        *("--wait-timeout=60", "--max-allowed-packet=1M", "--character-set-server=latin1"),
        "--sql-require-primary-key=ON" if backend == "mysql" else "--innodb-force-primary-key=ON",
    ]
    server = servers.start(backend, folder, durable=False, options=options)
    try:
        server.execute("CREATE DATABASE mail")
        server.execute("SET GLOBAL sql_safe_updates = ON")
        result = ManagedServer(server, folder)
        user = result.create_user("REQUIRE SSL")
        RestanteCommand(result.url(user, "ssl-mode=REQUIRED")).upgrade()
        yield result
    finally:
        server.kill()
        shutil.rmtree(folder)


@contextmanager
def open_database(url: str, slots: int = 10) -> Iterator[Database]:
    engine = make_engine(check_database_url(url), slots=slots)
    try:
        yield Database(engine)
    finally:
        engine.dispose()


def inspect(url: str) -> ConnectionReport:
    """Connect and describe the connection, after checking with the server that TLS is as reported."""
    with open_database(url) as database, database.engine.connect() as connection:
        report = describe_connection(connection)
        _, version = connection.execute(text("SHOW SESSION STATUS LIKE 'Ssl_version'")).one()
    assert version == (report.tls or "")
    return report


def select_one(database: Database) -> None:
    database.run(lambda session: session.execute(text("SELECT 1")))


@pytest.mark.parametrize(
    ("query", "encrypted", "verified"),
    [
        ("", False, None),
        ("ssl-mode=DISABLED", False, None),
        ("ssl-mode=PREFERRED", True, None),
        ("ssl-mode=REQUIRED&tls-version=TLSv1.2", True, None),
        ("ssl-mode=VERIFY_CA&ssl-ca=FILES/ca.pem", True, "certificate"),
        ("ssl_mode=VERIFY_IDENTITY&ssl_ca=FILES/ca.pem", True, IDENTITY),
        ("ssl_ca=FILES/ca.pem&ssl_verify_cert=true&ssl_verify_identity=true", True, IDENTITY),
        ("sslaccept=strict&sslcert=FILES/ca.pem&connectTimeout=30000", True, IDENTITY),
    ],
)
def test_tls_modes(
    managed: ManagedServer, query: str, *, encrypted: bool, verified: str | None
) -> None:
    # A first login makes MySQL ask for the password itself, through TLS or encrypted with RSA.
    report = inspect(managed.url(managed.create_user(), query, host="localhost"))
    assert (report.tls is not None, report.verified) == (encrypted, verified)


@pytest.mark.parametrize(
    ("query", "remedy"),
    [
        ("ssl-mode=VERIFY_IDENTITY&ssl-ca=FILES/ca.pem", "Use the host name in the certificate"),
        ("ssl-mode=VERIFY_CA&ssl-ca=FILES/other-ca.pem", "Set ssl-ca"),
        ("ssl-mode=REQUIRED&ssl-ca=FILES/other-ca.pem", "Set ssl-ca"),
        ('ssl={"rejectUnauthorized":true}', "Set ssl-ca"),
        ("ssl-mode=DISABLED", "use ssl-mode=REQUIRED"),
    ],
)
def test_tls_failure_names_the_remedy(managed: ManagedServer, query: str, remedy: str) -> None:
    with pytest.raises(DBAPIError, match=remedy):
        inspect(managed.url(managed.create_user("REQUIRE SSL"), query))


def test_system_certificates_are_used_without_a_ca_file(
    managed: ManagedServer, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("SSL_CERT_FILE", str(managed.files / "ca.pem"))
    url = managed.url(managed.create_user(), "sslaccept=strict", host="localhost")
    assert inspect(url).verified == IDENTITY


def test_outbox_relay_checks_the_certificate(managed: ManagedServer) -> None:
    user = managed.create_user("REQUIRE X509")
    files = "ssl_ca=FILES/ca.pem&ssl-cert=FILES/client.pem&ssl-key=FILES/client.key"
    query = f"{files}&ssl_verify_identity=true"
    with outbox.Database(managed.url(user, query, host="localhost")) as relay:
        assert relay.fetch("SELECT 1") == [(1,)]
    with (
        outbox.Database(managed.url(user, query)) as relay,
        pytest.raises(DatabaseMisconfigured, match="mismatch"),
    ):
        relay.fetch("SELECT 1")


def test_client_certificate(managed: ManagedServer) -> None:
    user = managed.create_user("REQUIRE X509")
    assert inspect(managed.url(user, "ssl-cert=FILES/client.pem&ssl-key=FILES/client.key")).tls
    with pytest.raises(DBAPIError, match="Access denied"):
        inspect(managed.url(user, "ssl-mode=REQUIRED"))


def test_loopback_uses_tls_if_the_account_or_the_server_requires_it(managed: ManagedServer) -> None:
    assert inspect(managed.url(managed.create_user("REQUIRE SSL"))).tls
    user = managed.create_user()
    with managed.switched_on("require_secure_transport"):
        assert inspect(managed.url(user)).tls


@pytest.mark.parametrize(
    "form",
    [
        "mysql2://{user}:{raw}@127.0.0.1:{port}/mail?reconnect=true",
        "mariadb://{user}:{encoded}@/mail?unix_socket={files}/data/server.sock",
        "jdbc:mysql://127.0.0.1:{port}/mail?useSSL=true&user={user}&password={encoded}",
    ],
)
def test_url_forms_log_in(managed: ManagedServer, form: str) -> None:
    user, encoded = managed.create_user(suffix="@server"), quote(PASSWORD, safe="")
    values = {"port": managed.server.port, "files": managed.files}
    inspect(form.format(user=user, raw=PASSWORD, encoded=encoded, **values))


def test_unusual_server_defaults_do_not_reach_the_session(managed: ManagedServer) -> None:
    with open_world(managed.url(managed.create_user()), {}, populate=False) as world:
        world.tenant("defaults", "main")
        alice = world.agent("defaults", "alice", verbs("main"))
        payload = {"text": "\\'\"😀" + "x" * 250_000}
        alice.publish(alice, payload=payload, ordering_key="it's \\ 😀")
        assert answer(alice, "done")["payload"] == payload
        statement = text("SELECT @@wait_timeout, NOW() = UTC_TIMESTAMP()")
        row = world.state.database.run(lambda s: s.execute(statement).one())
    assert tuple(row) == (RECYCLE_SECONDS, 1)


@pytest.mark.parametrize("administrator", [False, True])
def test_read_only_server_is_not_ready(managed: ManagedServer, *, administrator: bool) -> None:
    url = f"{managed.server.url}mail" if administrator else managed.url(managed.create_user())
    with open_world(url, {}, populate=False) as world:
        with managed.switched_on("read_only"):
            response = world.client.get("/health/ready")
        assert (response.status_code, response.json) == (503, {"status": "read_only"})
        assert world.client.get("/health/ready").status_code == 200


def test_server_that_takes_no_writes_gives_503(managed: ManagedServer, backend: str) -> None:
    switches = ["SET GLOBAL read_only"]
    if backend == "mysql":
        switches += ["SET GLOBAL offline_mode", "ALTER DATABASE mail READ ONLY"]
    url = managed.url(managed.create_user())
    with open_world(url, {}, populate=False) as world, managed.server.connect() as administrator:
        world.tenant("refused", "main")
        agent = world.agent("refused", "agent", verbs("main"))
        for switch in switches:
            agent.publish(agent)
            administrator.query(f"{switch} = 1")
            try:
                responses = [
                    agent.post("A/events", {"project": "main", "type": "t", "payload": {}}),
                    agent.post("A/inbox/claim", {}),
                    agent.call("PUT", "A/memory/main/k", json={"value": 1}),
                    world.client.get("/health/ready"),
                ]
            finally:
                administrator.query(f"{switch} = 0")
            assert [response.status_code for response in responses] == [503] * 4, switch
            assert len(agent.claim()) == 1


@pytest.mark.parametrize(
    "change",
    [
        "IDENTIFIED BY 'rotated'",
        "PASSWORD EXPIRE",
        "ACCOUNT LOCK",
        "WITH MAX_QUERIES_PER_HOUR 1",
    ],
)
def test_account_that_cannot_work_is_a_temporary_refusal(
    managed: ManagedServer, change: str
) -> None:
    user = managed.create_user()
    managed.server.execute(f"ALTER USER {user} {change}")
    with open_database(managed.url(user)) as database, pytest.raises(Overloaded):
        select_one(database)


def test_pool_waits_for_its_own_connection_at_the_limit(managed: ManagedServer) -> None:
    url = managed.url(managed.create_user("WITH MAX_USER_CONNECTIONS 1"))
    with open_database(url) as database:
        held = database.engine.connect()
        driver = held.connection.dbapi_connection
        with pytest.raises(Overloaded) as raised:
            select_one(database)
        assert raised.value.__cause__ is None  # The wait timed out.
        held.close()
        assert database.run(lambda s: s.connection().connection.dbapi_connection) is driver


def test_server_fits_its_pools_into_the_connection_limit(
    managed: ManagedServer, serve: Serve
) -> None:
    served = serve(managed.url(managed.create_user("WITH MAX_USER_CONNECTIONS 5")), workers=2)
    with open_database(f"{managed.server.url}mail") as database:
        deployment = Deployment(served, database=database)
    requests = [
        lambda: deployment.producer.post("events", deployment.build_event()),
        lambda: deployment.agent.post("A/inbox/claim", {}),
        lambda: deployment.agent.get("A/inbox"),
    ]
    with ThreadPoolExecutor(24) as clients:
        statuses = Counter(clients.map(lambda send: send().status_code, requests * 24))
    assert {200, 201} <= statuses.keys() <= {200, 201, 503}
    log = served.log.read_text()
    assert "RESTANTE_DATABASE_SLOTS=1 and RESTANTE_DATABASE_JOB_SLOTS=1" in log
    assert '"code":1226' not in log.replace(" ", "")
    assert "w/or" not in log


def test_doctor_reports_tls_and_limits(managed: ManagedServer) -> None:
    user = managed.create_user("WITH MAX_USER_CONNECTIONS 10 MAX_UPDATES_PER_HOUR 5000")
    url = managed.url(user, "ssl-mode=VERIFY_CA&ssl-ca=FILES/ca.pem")
    output = RestanteCommand(url).text("doctor")
    assert "encrypted with TLSv1.3, certificate verified, pipelining on" in output
    assert "max_user_connections allows 10 connections, but 2 server workers can need 36" in output
    assert "hourly_limits" in output
    assert "MAX_UPDATES_PER_HOUR 5000" in output
    assert "max_allowed_packet is 1048576 bytes" in output
    assert "Self-test passed" in output


def test_doctor_reports_a_proxy_without_pipelining(managed: ManagedServer) -> None:
    with database_proxy(managed.url(managed.create_user())) as proxy:
        proxy.on_several_statements = "close"
        report = RestanteCommand(proxy.url).json("doctor")
    assert report["connection"] == {"tls": None, "verified": None, "pipelining": False}
    assert "pipelining" in [finding["subject"] for finding in report["findings"]]
    assert report["self_test"] == "passed"
    assert "w/or" not in json.dumps(report)
