"""Run Alembic on the engine of the current Flask application.

Flask-Migrate loads this file for `restante db upgrade` and for every `flask db` command.
"""

from __future__ import annotations

import logging
from pathlib import Path
from typing import Any, Literal

import sqlalchemy as sa
from alembic import context
from flask import current_app
from sqlalchemy.dialects import mysql

from restante.models import metadata
from restante.models.base import TABLE_PREFIX
from restante.models.types import ConvertedText
from restante.operations.instance_dir import make_folder
from restante.storage import migrate
from restante.storage.diagnostics import check_connection, check_server
from restante.storage.upgrade import JOURNAL_TABLE, VERSION_TABLE, Journal, exclusive_transaction

MIGRATIONS = Path(context.script.dir)
# The SDK creates its outbox tables in the application's database, which may be this one.
UNMANAGED = (JOURNAL_TABLE, "restante_outbox")

log = logging.getLogger("restante.upgrade")


def include_name(name: str | None, type_: str, _parents: Any) -> bool:
    """Hide the tables of other applications from autogenerate."""
    if type_ != "table" or name is None:
        return True
    return name.startswith(TABLE_PREFIX) and not name.startswith(UNMANAGED)


def compare_type(_context: Any, _found: Any, _column: Any, found: Any, wanted: Any) -> bool | None:
    """Return whether two column types differ, or None to let Alembic decide."""
    if isinstance(wanted, sa.Float) and isinstance(found, sa.DOUBLE):
        return False  # MySQL reports FLOAT(53) as DOUBLE.
    return None


def render_item(kind: str, item: Any, autogen: Any) -> str | Literal[False]:
    """Write a converted column with its stored type, because migrations import no product code."""
    if kind == "type" and isinstance(item, ConvertedText):
        on_mysql = item.stored.dialect_impl(mysql.dialect())
        if getattr(on_mysql, "charset", None) is None:
            return f"sa.{item.stored!r}"
        autogen.imports.add("from sqlalchemy.dialects import mysql")
        return f"sa.{item.stored!r}.with_variant(mysql.{on_mysql!r}, 'mysql', 'mariadb')"
    return False


def prepare_revision(_context: Any, _revision: Any, scripts: list[Any]) -> None:
    """Give a new migration the next number, or drop it if autogenerate found no changes."""
    if (
        getattr(context.config.cmd_opts, "autogenerate", False)
        and scripts[0].upgrade_ops.is_empty()
    ):
        scripts.clear()
        context.config.print_stdout("The schema has not changed, so no migration was written.")
        return
    scripts[0].rev_id = f"{int(migrate.newest(MIGRATIONS)) + 1:04}"


def run(connection: sa.Connection) -> None:
    """Run the command that loaded this file."""
    check_connection(connection).require_supported()
    found = migrate.revision_through(connection)
    if migrate.is_later(found, MIGRATIONS):
        log.warning("The schema has revision %s of a later release. Nothing was changed.", found)
        return
    dialect: Any = connection.dialect
    # Otherwise SQLite reports BINARY(16) as NUMERIC(16), and a table that is copied would change.
    dialect.ischema_names = {"BINARY": sa.BINARY, **dialect.ischema_names}
    journal = Journal(connection)
    context.configure(
        connection=connection,
        target_metadata=metadata,
        version_table=VERSION_TABLE,
        include_name=include_name,
        compare_type=compare_type,
        render_item=render_item,
        compare_server_default=True,
        render_as_batch=connection.dialect.name == "sqlite",
        process_revision_directives=prepare_revision,
        on_version_apply=journal.finish_migration,
    )
    with journal.recording(), context.begin_transaction():
        context.run_migrations()


engine = current_app.extensions["migrate"].db.engine
if engine.dialect.name == "sqlite":
    make_folder(Path(engine.url.database).parent)
with exclusive_transaction(engine) as locked:
    run(locked)
# The test of the row locks needs a row, which a new database has only now.
check_server(locked.engine).require_supported()
