"""Check the parts of the outbox guide that test_guides.py cannot run."""

from __future__ import annotations

import configparser
import json
import re
import shlex
import subprocess
import sys
import uuid
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, contextmanager
from pathlib import Path

import pytest
from click.testing import CliRunner
from sqlalchemy import Engine, NullPool, create_engine, text

from restante_agent.errors import IdempotencyKeyReused
from restante_agent.outbox import enqueue
from tests.docs.checkout import Checkout, follow, serve_demo, serve_production
from tests.docs.command_words import PROGRAMS
from tests.docs.pages import Block, blocks
from tests.support.databases.postgres import PostgresServer
from tests.support.paths import ROOT
from tests.support.programs import node_postgres
from tests.support.programs.npm import node
from tests.support.programs.unavailable import skip_if_unavailable

PAGE = list(blocks(ROOT / "docs" / "how-to" / "publish-with-an-outbox.md"))
AGENT_CLI = PROGRAMS["restante-agent"]
DJANGO_MIGRATE = """
import django
from django.conf import settings
from django.core.management import call_command

database = {"ENGINE": "django.db.backends.sqlite3", "NAME": "shop.db"}
settings.configure(DATABASES={"default": database}, INSTALLED_APPS=["shop"])
django.setup()
call_command("migrate")
call_command("migrate", "shop", "0001")
assert django.db.connection.introspection.table_names() == ["django_migrations"]
call_command("migrate")
"""


def run_outbox_command(database_url: str, *words: str) -> str:
    result = CliRunner().invoke(AGENT_CLI, ["outbox", *words, "--database-url", database_url])
    assert result.exit_code == 0, result.output
    return result.stdout


def assert_outbox_accepts_a_row(database_url: str) -> None:
    run_outbox_command(database_url, "check")
    with create_engine(database_url, poolclass=NullPool).begin() as connection:
        enqueue(connection, {"type": "test"})
    assert json.loads(run_outbox_command(database_url, "status", "--json"))["unsent"] == 1


@contextmanager
def connect_with_privileges(database_url: str, privileges: str) -> Iterator[Engine]:
    """Connect as a new user with only these privileges on the outbox. SQLite has no users."""
    owner = create_engine(database_url, poolclass=NullPool, isolation_level="AUTOCOMMIT")
    if owner.name == "sqlite":
        yield create_engine(database_url, poolclass=NullPool)
        return
    name, is_postgresql = f"shop_{uuid.uuid4().hex[:16]}", owner.name == "postgresql"
    user = name if is_postgresql else f"{name}@'127.0.0.1'"
    with owner.connect() as connection:
        connection.execute(text(f"CREATE USER {user}"))
        try:
            connection.execute(text(f"GRANT {privileges} ON restante_outbox TO {user}"))
            yield create_engine(owner.url.set(username=name, password=""), poolclass=NullPool)
        finally:
            if is_postgresql:
                connection.execute(text(f"DROP OWNED BY {user}"))
            connection.execute(text(f"DROP USER {user}"))


def test_repeated_key_is_compared_with_the_documented_privileges(
    application_database_url: str,
) -> None:
    run_outbox_command(application_database_url, "init")

    with (
        connect_with_privileges(application_database_url, "INSERT, SELECT") as engine,
        engine.begin() as connection,
    ):
        enqueue(connection, {"type": "first"}, "a")
        enqueue(connection, {"type": "first"}, "a")
        with pytest.raises(IdempotencyKeyReused):
            enqueue(connection, {"type": "second"}, "a")


def test_insert_privilege_is_enough_for_the_application_but_not_for_the_commands(
    application_backend: str, application_database_url: str
) -> None:
    run_outbox_command(application_database_url, "init")

    with connect_with_privileges(application_database_url, "INSERT") as engine:
        with engine.begin() as connection:
            enqueue(connection, {"type": "test"})
        url = engine.url.render_as_string(hide_password=False)
        result = CliRunner().invoke(AGENT_CLI, ["outbox", "status", "--database-url", url])

    names_the_grants = "SELECT, INSERT, UPDATE and DELETE" in result.stderr
    assert names_the_grants == (application_backend != "sqlite"), result.output


def test_excerpts_match_the_examples_that_the_page_runs() -> None:
    excerpts = [block for block in PAGE if "excerpt" in block.options]
    assert len(excerpts) == 2
    for block in excerpts:
        assert block.text in (ROOT / block.options["excerpt"]).read_text()


def read_commands(example: str) -> str:
    """Return the commands in the comment or docstring at the top of an example."""
    header = (ROOT / "examples" / example).read_text().partition("\nimport ")[0]
    return "\n".join(re.findall(r"^(?:// )?    (.+)", header, re.MULTILINE))


def build_order_steps(commands: str) -> list[Block]:
    """Return steps that run an example, and expect only its committed order in the inbox."""
    listen = "source instance/demo-agent.env\nrestante-agent listen --print --until-empty"
    received = '#… order.placed from demo-producer: {"order_id": "…", "item": "teapot"}'
    return [
        Block("", "sh", commands),
        Block("", "text", "… Stopped. Rows sent: 1. New poison rows: 0."),
        Block("", "sh", listen),
        Block("", "text", received),
    ]


def test_node_example_publishes_only_the_committed_order(
    postgres_server: PostgresServer, tmp_path: Path
) -> None:
    skip_if_unavailable(node)
    link = shlex.join(["ln", "-s", str(skip_if_unavailable(node_postgres.install)), "node_modules"])
    commands = read_commands("node_outbox.mjs").replace("npm install pg", link)
    postgres_server.create_database("node_shop")
    with serve_demo(tmp_path, {"DATABASE_URL": postgres_server.url + "node_shop"}) as checkout:
        follow(checkout, build_order_steps(commands))


@pytest.mark.long_simulation(reason="starts a demo and a Django application")
@pytest.mark.parametrize("serve", [serve_demo, serve_production])
def test_django_example_publishes_only_the_committed_order(
    serve: Callable[[Path], AbstractContextManager[Checkout]], tmp_path: Path
) -> None:
    with serve(tmp_path) as checkout:
        follow(checkout, build_order_steps(read_commands("django_outbox.py")))


@pytest.mark.long_simulation(reason="starts a demo and a web application")
def test_fastapi_example_publishes_only_the_committed_order(tmp_path: Path) -> None:
    start = "uvicorn --app-dir examples fastapi_outbox:app --uds instance/shop.sock"
    relay = "restante-agent outbox relay --database-url sqlite:///instance/fastapi.db --until-empty"
    example = (ROOT / "examples/fastapi_outbox.py").read_text()
    assert start in example
    assert relay in example
    place_orders = """
        shop() { curl -s --unix-socket instance/shop.sock "$@"; }
        until shop -o /dev/null http://shop/docs; do sleep 0.2; done
        shop -X POST http://shop/orders/teapot -w '\\n'
        shop -X POST http://shop/orders/piano -w '\\n'
    """
    steps = [
        Block("", "sh", "source .venv/bin/activate\nsource instance/demo-producer.env"),
        Block("", "sh", f"source .venv/bin/activate\n{start}", {"background": ""}),
        Block("", "sh", place_orders),
        Block("", "text", '{"order_id":"…"}\n{"detail":"The piano is out of stock."}'),
        Block("", "sh", relay),
        Block("", "text", "… Stopped. Rows sent: 1. New poison rows: 0."),
    ]
    with serve_demo(tmp_path) as checkout:
        follow(checkout, steps)


def test_django_migration_creates_the_outbox_and_is_reversible(tmp_path: Path) -> None:
    migration = (ROOT / "examples/django_outbox_migration.py").read_text()
    url, folder = f"sqlite:///{tmp_path / 'shop.db'}", tmp_path / "shop" / "migrations"
    folder.mkdir(parents=True)
    (folder / "__init__.py").touch()
    (folder / "0001_initial.py").write_text("from django.db.migrations import Migration")
    (folder / "0002_outbox.py").write_text(migration)
    (folder / "outbox.sql").write_text(run_outbox_command(url, "init", "--print"))
    subprocess.run([sys.executable, "-c", DJANGO_MIGRATE], cwd=tmp_path, check=True)
    assert_outbox_accepts_a_row(url)


def test_systemd_unit_relays_with_the_variables_of_its_environment_file(tmp_path: Path) -> None:
    (variables,) = [block.text for block in PAGE if block.language == "ini"]
    unit = configparser.ConfigParser()
    unit.read_string((ROOT / "examples/restante-outbox.service").read_text())
    program, *words = shlex.split(unit["Service"]["ExecStart"])
    names = [
        line.partition("=")[0] for line in [*variables.splitlines(), unit["Service"]["Environment"]]
    ]
    only_documented = " ".join(f'{name}="${name}"' for name in names)
    script = f"""
        source .venv/bin/activate
        source instance/demo-producer.env
        export RESTANTE_OUTBOX_DATABASE_URL=sqlite:///instance/django.db
        restante-agent outbox init
        python examples/django_outbox.py
        env -i {only_documented} .venv/bin/{Path(program).name} {" ".join(words)} --until-empty
    """
    with serve_demo(tmp_path) as checkout:
        follow(
            checkout,
            [Block("", "sh", script), Block("", "text", "… Rows sent: 1. New poison rows: 0.")],
        )
