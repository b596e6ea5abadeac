"""Compare a database's schema with the migrations of this release.

Revisions are four-digit numbers, and a migration's file name starts with its revision. Within a
minor version migrations only add, so a release also runs on the schema of the next release.

This module does not import Alembic, which an application that only publishes does not install.
"""

from __future__ import annotations

import re
from pathlib import Path

from sqlalchemy import Connection, Engine, column, inspect, select, table

from restante.errors import RestanteError
from restante.models import metadata
from restante.storage.upgrade import JOURNAL_TABLE, VERSION_TABLE, is_upgrade_running

TABLE_NAMES = frozenset({*metadata.tables, VERSION_TABLE, JOURNAL_TABLE})
"""Every table that this release creates. Other tables may belong to another application."""


class SchemaError(RestanteError):
    """This release cannot use the database's schema."""


def check(engine: Engine, migrations: Path) -> None:
    """Check that the schema has this release's revision or a compatible later one.

    Raises:
        SchemaError: The schema is missing, older, partly upgraded, incompatible or unknown.

    """
    found, wanted = revision(engine), newest(migrations)
    is_newer = is_later(found, migrations)
    if is_newer and (missing := list_missing(engine)):
        raise SchemaError(
            f"The schema is at the newer revision {found}, and lacks {missing[0]}, which this "
            "release needs. Install the newer release, or restore a backup from before the upgrade."
        )
    if found == wanted or is_newer:
        return
    with engine.connect() as connection:
        if is_upgrade_running(connection):
            raise SchemaError("`restante db upgrade` is still running. Wait until it has finished.")
        if inspect(connection).has_table(JOURNAL_TABLE):
            raise SchemaError(
                "The database is only partly upgraded, because an upgrade was interrupted. "
                "Run `restante db upgrade` again. It continues where it stopped."
            )
    if found is None:
        raise SchemaError(
            f"The database {engine.url.database} has no Restante tables yet. If this is a new "
            "installation, run `restante init`, or `restante db upgrade` for only the tables. "
            "Otherwise, change to the server's folder or set RESTANTE_DATABASE_URL."
        )
    raise SchemaError(
        f"The schema is at revision {found}, but this release needs {wanted}. "
        "Run `restante db upgrade`."
    )


def is_later(found: str | None, migrations: Path) -> bool:
    """Return whether a later release wrote this revision.

    Raises:
        SchemaError: The revision belongs neither to this release nor to a later one.

    """
    if found is None or found in _list_revisions(migrations):
        return False
    if re.fullmatch(r"[0-9]{4}", found) and found > newest(migrations):
        return True
    raise SchemaError(
        f"The table {VERSION_TABLE} holds {found!r}, which is not a Restante revision. "
        "Check that no other application uses this table for its migrations."
    )


def list_missing(engine: Engine) -> list[str]:
    """Return the tables (`name`) and columns (`table.name`) of this release that the database lacks."""
    missing = []
    with engine.connect() as connection:
        inspector = inspect(connection)
        present = set(inspector.get_table_names())
        for name, expected in sorted(metadata.tables.items()):
            if name not in present:
                missing.append(name)
                continue
            columns = {one["name"] for one in inspector.get_columns(name)}
            missing += [f"{name}.{one.name}" for one in expected.columns if one.name not in columns]
    return missing


def revision(engine: Engine) -> str | None:
    """Return the database's revision, or None if no migration has completed."""
    with engine.connect() as connection:
        return revision_through(connection)


def revision_through(connection: Connection) -> str | None:
    """Return the revision through an open connection. Several rows are joined by commas."""
    if not inspect(connection).has_table(VERSION_TABLE):
        return None
    versions = select(table(VERSION_TABLE, column("version_num")))
    return ", ".join(sorted(connection.execute(versions).scalars())) or None


def newest(migrations: Path) -> str:
    """Return the revision that this release's migrations lead to."""
    return max(_list_revisions(migrations))


def _list_revisions(migrations: Path) -> set[str]:
    return {file.name.partition("_")[0] for file in (migrations / "versions").glob("[0-9]*.py")}
