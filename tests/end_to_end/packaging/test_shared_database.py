"""The installed wheel shares an environment and a database with another Flask application."""

from __future__ import annotations

import json
import subprocess
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import pytest
from sqlalchemy import inspect

from tests.docs.pages import blocks
from tests.support.databases.per_worker import inspection_engine
from tests.support.paths import ROOT
from tests.support.serving import environment

pytestmark = pytest.mark.large_download(
    reason="installs a second application with its dependencies"
)

(DOCUMENTED_FILTER,) = (
    block.text
    for block in blocks(ROOT / "docs/how-to/set-up-a-database.md")
    if block.language == "python"
)

CONFIG = """
import os

SQLALCHEMY_DATABASE_URI = os.environ["SHOP_DATABASE_URL"]
"""

APP = f"""
import click
from flask import Flask
from flask_migrate import Migrate
from flask_sqlalchemy import SQLAlchemy

from restante.inbox import message, producer_of, publish

app = Flask(__name__)
app.config.from_object("config")
db = SQLAlchemy(app)


class Project(db.Model):
    id = db.Column(db.Integer, primary_key=True)
    title = db.Column(db.String(80), nullable=False, index=True)


{DOCUMENTED_FILTER}


@app.cli.command("add-projects")
@click.argument("service")
@click.argument("agent")
def add_projects(service, agent):
    for title, finish in (("rolled back", db.session.rollback), ("committed", db.session.commit)):
        db.session.add(Project(title=title))
        event = message([agent], project="shop", payload=dict(type="project_created", title=title))
        publish(db.session, producer_of(db.session, service), [event])
        finish()
"""


@dataclass
class Host:
    """The application's folder. Every command runs in it, beside its app.py and config.py."""

    folder: Path
    url: str
    python: Path

    def run(self, *argv: str | Path, url: str | None = None) -> subprocess.CompletedProcess[str]:
        settings = {"SHOP_DATABASE_URL": self.url, "RESTANTE_INSTANCE": str(self.folder / "state")}
        env = environment(url or self.url, settings)
        return subprocess.run(
            argv, cwd=self.folder, env=env, capture_output=True, text=True, check=False
        )

    def flask(self, *words: str) -> None:
        done = self.run(self.python, "-m", "flask", "--app", "app", *words)
        assert done.returncode == 0, done.stdout + done.stderr

    def restante(self, *words: str, url: str | None = None) -> Any:
        done = self.run(self.python.with_name("restante"), *words, "--json", url=url)
        assert done.returncode == 0, done.stdout + done.stderr
        return json.loads(done.stdout)

    def install(self) -> None:
        """Generate the application's first migration and apply it."""
        for words in (["init"], ["migrate", "-m", "projects"], ["upgrade"]):
            self.flask("db", *words)

    def column(self, query: str, url: str | None = None) -> list[Any]:
        with inspection_engine(url or self.url).connect() as connection:
            return list(connection.exec_driver_sql(query).scalars())


@pytest.fixture
def host(installed: Path, empty_database_url: str, tmp_path: Path) -> Host:
    (tmp_path / "app.py").write_text(APP)
    (tmp_path / "config.py").write_text(CONFIG)
    return Host(tmp_path, empty_database_url, installed / "python")


@pytest.mark.timeout(300)
@pytest.mark.parametrize("first", ["host", "restante"])
def test_both_applications_migrate_and_the_host_publishes(host: Host, first: str) -> None:
    if first == "host":
        host.install()
    host.restante("db", "upgrade")
    if first == "restante":
        host.install()
    host.flask("db", "migrate")
    (script,) = (host.folder / "migrations" / "versions").glob("*.py")
    assert "restante" not in script.read_text()
    assert host.column("SELECT version_num FROM alembic_version") == [script.name.split("_")[0]]

    tenant = ("--tenant", host.restante("tenant", "create", "acme")["tenant_id"])
    host.restante("project", "create", *tenant, "shop")
    agent = host.restante("agent", "create", *tenant, "--name", "a", "--grant", "agent:shop:claim")
    scope = ("--scope", "tenant:events:publish")
    service = host.restante("service", "create", *tenant, "--name", "s", *scope)
    host.flask("add-projects", service["service_id"], agent["agent_id"])
    assert host.column("SELECT title FROM project") == ["committed"]
    (payload,) = host.column("SELECT payload FROM restante_event_content")
    assert json.loads(payload)["title"] == "committed"


@pytest.mark.timeout(300)
def test_commands_leave_foreign_tables_alone(host: Host) -> None:
    target = f"sqlite:///{host.folder / 'target.db'}"
    for url, title in ((host.url, "source"), (target, "target")):
        with inspection_engine(url).begin() as connection:
            for name in ("project", "tenant", "node", "epoch", "restante_outbox"):
                connection.exec_driver_sql(f"CREATE TABLE {name} (title VARCHAR(20))")
                connection.exec_driver_sql(f"INSERT INTO {name} VALUES ('{title}')")
    foreign = inspect(inspection_engine(target)).get_table_names()

    restante = host.python.with_name("restante")
    assert "no Restante tables yet" in host.run(restante, "doctor").stdout
    refused = host.run(restante, "leak-test", "--database-url", host.url)
    assert refused.returncode == 1
    assert inspect(inspection_engine(host.url)).get_table_names() == foreign

    for url in (host.url, target):
        host.restante("db", "upgrade", url=url)
    host.restante("tenant", "create", "acme")
    assert host.restante("doctor")["ok"]
    host.restante("db", "restored")
    assert not host.restante("db", "copy", "--to", target)["tables"].keys() & set(foreign)
    assert host.column("SELECT name FROM restante_tenant", target) == ["acme"]
    for name in foreign:
        assert host.column(f"SELECT title FROM {name}") == ["source"]
        assert host.column(f"SELECT title FROM {name}", target) == ["target"]
