"""`add_tables` in a Flask application, with Flask-Migrate's real commands."""

from __future__ import annotations

from pathlib import Path
from typing import Any

import pytest
from flask import Flask
from flask_migrate import Migrate
from flask_sqlalchemy import SQLAlchemy
from sqlalchemy import MetaData, NullPool, text
from sqlalchemy.exc import DBAPIError

from restante_agent.outbox import add_tables, enqueue
from restante_agent.outbox.database import Database
from restante_agent.outbox.queues import Queues
from restante_agent.outbox.schema_check import check_schema, require_passed
from tests.sdk.python.outbox.relaying import INSERT_ROW, Outbox

# The env.py that Flask-Migrate generates calls this method.
pytestmark = pytest.mark.filterwarnings("ignore:.get_engine. is deprecated")

CONVENTION = {
    "ix": "ix_%(constraint_name)s",
    "uq": "uq_%(table_name)s_%(constraint_name)s",
    "ck": "ck_%(table_name)s_%(constraint_name)s",
    "pk": "pk_%(table_name)s",
}
SET_TIME_ZONE = {"mysql": "SET time_zone = '-09:00'", "postgresql": "SET TIME ZONE -9"}


class Shop:
    """A Flask application with an outbox, a naming convention and Alembic's strictest comparison."""

    def __init__(self, url: str, folder: Path, **metadata_options: Any) -> None:
        self.url, self.migrations = url, folder / "migrations"
        self.db = SQLAlchemy(
            metadata=MetaData(naming_convention=CONVENTION, **metadata_options),
            engine_options={"poolclass": NullPool},
        )
        add_tables(self.db.metadata)
        self.app = Flask("shop", instance_path=str(folder))
        self.app.config["SQLALCHEMY_DATABASE_URI"] = url
        self.db.init_app(self.app)

    def run(self, *commands: str) -> None:
        for command in commands:
            # Each command starts afresh, because env.py keeps state in the extension.
            Migrate(self.app, self.db, str(self.migrations), compare_server_default=True)
            with self.app.app_context():
                result = self.app.test_cli_runner().invoke(
                    args=["db", command], catch_exceptions=False
                )
            assert result.exit_code == 0, result.output

    def assert_migrations(self, count: int) -> None:
        scripts = [file.read_text() for file in self.migrations.glob("versions/*.py")]
        assert len(scripts) == count, "\n".join(scripts)

    def assert_outbox_works(self) -> None:
        keys, session = ["a", "A", "a ", "😀" * 128], self.db.session
        with self.app.app_context():
            if statement := SET_TIME_ZONE.get(self.db.engine.name):
                session.execute(text(statement))
            for key in keys * 2:
                enqueue(session, "{}", key)
            session.commit()
            with pytest.raises(DBAPIError, match="restante_outbox_key_length"):
                session.execute(text(INSERT_ROW), {"key": "k" * 129})
        with Database(self.url) as database:
            require_passed(check_schema(database))
            status = Queues(database).fetch_status()
        assert status.unsent == len(keys)
        assert status.oldest_unsent_seconds < 3600, "created_at is not in UTC"


@pytest.fixture(autouse=True)
def keep_logging_configuration(monkeypatch: pytest.MonkeyPatch) -> None:
    """Keep the generated env.py from disabling the loggers of other tests."""
    monkeypatch.setattr("logging.config.fileConfig", lambda _: None)


@pytest.mark.parametrize("generated_on", ["same database", "sqlite"])
def test_first_migration_creates_the_outbox_and_the_second_is_empty(
    application_database_url: str, generated_on: str, tmp_path: Path
) -> None:
    shop = Shop(application_database_url, tmp_path)
    development = Shop("sqlite:///dev.db", tmp_path) if generated_on == "sqlite" else shop
    development.run("init", "migrate")

    shop.run("upgrade", "migrate")

    shop.assert_migrations(1)
    shop.assert_outbox_works()
    shop.run("downgrade")


def test_tables_from_outbox_init_need_no_migration(outbox: Outbox, tmp_path: Path) -> None:
    shop = Shop(outbox.url, tmp_path)

    shop.run("init", "migrate")

    shop.assert_migrations(0)


def test_create_all_works_after_a_second_call_and_with_a_default_schema(
    application_backend: str, application_database_url: str, tmp_path: Path
) -> None:
    url = application_database_url
    if application_backend == "mariadb":  # SQLAlchemy has a second dialect for it.
        url = url.replace("mysql", "mariadb", 1)
    shop = Shop(url, tmp_path, schema="sales")
    add_tables(shop.db.metadata)

    with shop.app.app_context():
        shop.db.create_all()

    shop.assert_outbox_works()


def test_wrong_argument_names_the_right_one() -> None:
    extension: Any = SQLAlchemy()
    with pytest.raises(TypeError, match=r"not SQLAlchemy\. Pass db\.metadata"):
        add_tables(extension)
