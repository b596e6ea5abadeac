"""Check the parts of the outbox guides that test_guides.py cannot run."""

from __future__ import annotations

import configparser
import json
import runpy
import shlex
import subprocess
import sys
from dataclasses import replace
from pathlib import Path

from alembic.migration import MigrationContext
from alembic.operations import Operations
from click.testing import CliRunner
from sqlalchemy import NullPool, create_engine

from restante_agent.outbox import enqueue
from tests.docs.checkout import follow, serve_demo
from tests.docs.command_words import PROGRAMS
from tests.docs.pages import ROOT, Block, blocks
from tests.support import node_postgres
from tests.support.npm import node
from tests.support.postgres import PostgresServer
from tests.support.unavailable import had

THIS_FILE = "tests/docs/test_outbox_pages.py"
AGENT_CLI = PROGRAMS["restante-agent"]
DJANGO_MIGRATE = """
import django
from django.conf import settings
from django.core.management import call_command

database = {"ENGINE": "django.db.backends.sqlite3", "NAME": "shop.db"}
settings.configure(DATABASES={"default": database}, INSTALLED_APPS=["shop"])
django.setup()
call_command("migrate")
"""


def read_page(name: str) -> list[Block]:
    return list(blocks(ROOT / "docs" / "how-to" / f"{name}.md"))


def find_snippets(name: str, language: str) -> list[str]:
    return [
        block.text
        for block in read_page(name)
        if block.language == language and block.options.get("tested-by") == THIS_FILE
    ]


def run_outbox_command(database_url: str, *words: str) -> str:
    result = CliRunner().invoke(AGENT_CLI, ["outbox", *words, "--database-url", database_url])
    assert result.exit_code == 0, result.output
    return result.stdout


def assert_outbox_accepts_a_row(database_url: str) -> None:
    with create_engine(database_url, poolclass=NullPool).begin() as connection:
        enqueue(connection, {"type": "test"})
    assert json.loads(run_outbox_command(database_url, "status", "--json"))["unsent"] == 1


def test_node_example_publishes_only_the_committed_order(
    postgres_server: PostgresServer, tmp_path: Path
) -> None:
    had(node)
    link = shlex.join(["ln", "-s", str(had(node_postgres.install)), "node_modules"])
    page = [
        replace(block, text=block.text.replace("npm install pg", link), options={})
        if block.is_command
        else block
        for block in read_page("publish-from-node")
    ]
    postgres_server.create_database("node_shop")
    with serve_demo(tmp_path, {"DATABASE_URL": postgres_server.url + "node_shop"}) as checkout:
        follow(checkout, page)


def test_alembic_revision_creates_the_outbox(application_database_url: str, tmp_path: Path) -> None:
    (revision,) = find_snippets("publish-with-an-outbox", "python")
    (tmp_path / "revision.py").write_text(revision)
    sql = run_outbox_command(application_database_url, "init", "--print")
    (tmp_path / "outbox.sql").write_text(sql)
    engine = create_engine(application_database_url, poolclass=NullPool)
    with engine.begin() as connection, Operations.context(MigrationContext.configure(connection)):
        runpy.run_path(str(tmp_path / "revision.py"))["upgrade"]()
    assert_outbox_accepts_a_row(application_database_url)


def test_django_migration_creates_the_outbox(tmp_path: Path) -> None:
    (migration,) = find_snippets("publish-from-django", "python")
    url, folder = f"sqlite:///{tmp_path / 'shop.db'}", tmp_path / "shop" / "migrations"
    folder.mkdir(parents=True)
    (folder / "__init__.py").touch()
    (folder / "0001_initial.py").write_text("from django.db.migrations import Migration")
    (folder / "0002_outbox.py").write_text(migration)
    (folder / "outbox.sql").write_text(run_outbox_command(url, "init", "--print"))
    subprocess.run([sys.executable, "-c", DJANGO_MIGRATE], cwd=tmp_path, check=True)
    assert_outbox_accepts_a_row(url)


def test_systemd_unit_relays_with_the_variables_of_its_environment_file(tmp_path: Path) -> None:
    variables, unit_text = find_snippets("publish-with-an-outbox", "ini")
    unit = configparser.ConfigParser()
    unit.read_string(unit_text)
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
            checkout, [Block("", "sh", script), Block("", "text", "… Rows sent: 1. Refused: 0.")]
        )
