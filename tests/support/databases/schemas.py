"""Read a database's schema, and build the migrations of an imaginary next release."""

from __future__ import annotations

import re
import shutil
from pathlib import Path

from sqlalchemy import Engine, text

from restante.storage import migrate
from restante_server.app_root import MIGRATIONS

# It changes the busiest tables, and its data statements give wrong results if they run twice.
NEXT_MIGRATION = """
import secrets

import sqlalchemy as sa
from alembic import op

revision = "{revision}"
down_revision = "{down_revision}"


def upgrade():
    op.add_column("restante_agent_inbox", sa.Column("label", sa.String(32)))
    op.add_column("restante_inbox", sa.Column("weight", sa.Integer, nullable=False, server_default="1"))
    op.create_index("ix_restante_inbox_weight", "restante_inbox", ["weight"])
    seeds = op.create_table(
        "restante_draft",
        sa.Column("seed_id", sa.String(32), primary_key=True),
        sa.Column("amount", sa.Integer, nullable=False),
    )
    op.bulk_insert(seeds, [dict(seed_id=secrets.token_hex(16), amount=n) for n in (1, 2)])
    op.execute("UPDATE restante_draft SET amount = amount + 10")
    op.create_index("ix_restante_seed_amount", "restante_draft", ["amount"])
    op.execute("UPDATE restante_draft SET amount = amount + 10")
    op.rename_table("restante_draft", "restante_seed")
"""


def write_next_release(folder: Path, source: str = NEXT_MIGRATION) -> Path:
    """Copy the migrations into `folder`, add one more, and return the new migrations folder."""
    migrations = Path(shutil.copytree(MIGRATIONS, folder / "migrations"))
    head = migrate.newest(MIGRATIONS)
    revision = f"{int(head) + 1:04}"
    script = source.format(revision=revision, down_revision=head)
    (migrations / "versions" / f"{revision}_next_release.py").write_text(script)
    return migrations


def parts(engine: Engine, table: str) -> list[str]:
    """Return the columns, keys, checks and options of a table as sorted lines of DDL."""
    with engine.connect() as connection:
        if engine.dialect.name == "sqlite":
            query = text(
                "SELECT sql FROM sqlite_master WHERE tbl_name = :table AND sql IS NOT NULL"
            )
            statements = connection.execute(query, {"table": table}).scalars()
            ddl = "\n".join(map(_split_definitions, statements))
            ddl = ddl.replace(f'"{table}"', table)  # Renaming a table quotes its name.
        else:
            ddl = connection.exec_driver_sql(f"SHOW CREATE TABLE `{table}`").one()[1]
            ddl = ddl.replace(f"`{engine.url.database}`.", "")  # OceanBase names the database.
    ddl = re.sub(r" AUTO_INCREMENT ?= ?\d+", "", ddl)
    ddl = ddl.replace("_ascii'", "_utf8mb4'")  # ALTER TABLE respells the literals of a CHECK.
    return sorted(line.strip().rstrip(", ") for line in ddl.splitlines() if line.strip())


def _split_definitions(statement: str) -> str:
    """Put each column and constraint on its own line. SQLite appends new columns to an existing line."""
    depth, result = 0, ""
    for letter in statement:
        depth += {"(": 1, ")": -1}.get(letter, 0)
        result += ",\n" if letter == "," and depth == 1 else letter
    return result
