"""Existing migrations never change, because a database that has applied one does not run it again."""

from __future__ import annotations

import hashlib
import re
import sys
from typing import Any

import pytest
from sqlalchemy import Engine, event

from restante.storage.engine import make_engine
from restante_server.app_root import MIGRATIONS
from restante_server.migrate import upgrade
from tests.architecture.sources import imports, tree

pytestmark = pytest.mark.quick

# Add a line for each new migration. Change a line only if an upgrade of SQLAlchemy or Alembic
# spells the same schema differently. A server without its own checksum shares that of MySQL.
CHECKSUMS = {
    "0001": {
        "sqlite": "735fb6a7234afe55",
        "mysql": "9efe27f831d1d6bd",
        "oceanbase": "e403cba81e167a71",
    },
    "0002": {"sqlite": "1029486f280926bd", "mysql": "687bb465fa0e000b"},
    "0003": {"sqlite": "c4ae9ae72a1705ba", "mysql": "97adc89169c81736"},
    "0004": {"sqlite": "596692dd13187cc8", "mysql": "c9d1c07f7a3fc980"},
    "0005": {"sqlite": "c91ad9155d1f722b", "mysql": "e59a8cbb0e6c7a44"},
    "0006": {"sqlite": "93327a1e2da4fb0f", "mysql": "eb5317cd08029c03"},
    "0007": {"sqlite": "018d7ce3aac00a58", "mysql": "137cb3ae23b6139b"},
    "0008": {"sqlite": "31cb6cbabfde7b46", "mysql": "31cb6cbabfde7b46"},
    "0009": {"sqlite": "da401b6de69add21", "mysql": "da401b6de69add21"},
    "0010": {"sqlite": "5fb7622c8f20498c", "mysql": "a43ffac65d1cf45a"},
    "0011": {"sqlite": "6a1e2523a8182048", "mysql": "b4311f210940c448"},
    "0012": {"sqlite": "eebedf378af1f26b", "mysql": "175455ccebe9f061"},
    "0013": {"sqlite": "528941746b18c42d", "mysql": "528941746b18c42d"},
    "0014": {"sqlite": "96665433828bbf5d", "mysql": "00fd001b6ff9163d"},
    "0015": {"sqlite": "e735c795b5d182dd", "mysql": "b892aee4a6151eec"},
    "0016": {"sqlite": "647a436b92da8a2d", "mysql": "535d4a9c08f3398e"},
    "0017": {"sqlite": "492bc5895e7aa3ff", "mysql": "b5d7263326bd3e87"},
    "0018": {"sqlite": "3a5d5d57d5f9e910", "mysql": "6d196bb1af6f82f7"},
    "0019": {
        "sqlite": "c935bca99d283812",
        "mysql": "e16925b67db31173",
        "oceanbase": "cbd22f263cdd81f2",
    },
    "0020": {"sqlite": "573a4b9435d55114", "mysql": "64ff83778dbd1dde"},
    "0021": {"sqlite": "c1d96ee998577332", "mysql": "0cbb658365c71e40"},
    "0022": {"sqlite": "023bf568a929d820", "mysql": "023bf568a929d820"},
    "0023": {
        "sqlite": "35bacd1f507580c4",
        "mysql": "93e13646160b9019",
        "oceanbase": "49ac31ab8919d5fe",
    },
    "0024": {"sqlite": "8320aa4e591a601f", "mysql": "4966cbdf247e071a"},
    "0025": {"sqlite": "a2bd40b066083b65", "mysql": "27bf83e0faf99c9a"},
    "0026": {"sqlite": "27d24f3d76cb935d", "mysql": "2aae405870ec90c2"},
    "0027": {"sqlite": "7182110a6e42aecc", "mysql": "98159f5b5cecacb2"},
    "0028": {"sqlite": "f5fe843f55afcfe4", "mysql": "e1c2ef61c1aef581"},
    "0029": {
        "sqlite": "98187a441d186639",
        "mysql": "5c29654c8038fcab",
        "oceanbase": "726df6fab9e609bc",
    },
    "0030": {"sqlite": "31550da541a475d2", "mysql": "31550da541a475d2"},
    "0031": {"sqlite": "dd98a90f7dc01f72", "mysql": "a3c8348fec61aa2d"},
    "0032": {"sqlite": "c71760257a3df3da", "mysql": "1fa709691f5343c1"},
    "0033": {"sqlite": "917b99cab404e32e", "mysql": "7448f71e97229e14"},
    "0034": {"sqlite": "d546ebd6047290f9", "mysql": "c74c6c9f8eed21dd"},
    "0035": {"sqlite": "4f53cda18c2baa0c", "mysql": "4f53cda18c2baa0c"},
    "0036": {"sqlite": "df65d7f9e8c90b42", "mysql": "5321904de30189dc"},
    "0037": {"sqlite": "47941a6e7c342b12", "mysql": "df924f37f98e6161"},
}
FILES = sorted((MIGRATIONS / "versions").glob("*.py"))
WRITE = re.compile(r"\s*(CREATE|ALTER|DROP|RENAME|INSERT|UPDATE|DELETE)\b", re.IGNORECASE)


def apply_and_hash(engine: Engine, revision: str) -> str:
    """Apply one migration, and return a checksum of the writing statements that it ran."""
    statements = []

    def record(_connection: Any, _cursor: Any, statement: str, *_rest: Any) -> None:
        if WRITE.match(statement) and "restante_alembic_" not in statement:
            statement = statement.replace(
                "DROP CONSTRAINT ck_", "DROP CHECK ck_"
            )  # MariaDB's form.
            lines = re.sub('["`]', "", statement).splitlines()  # Reserved words vary by server.
            # The order of a table's indexes and constraints can differ between runs.
            statements.append(sorted(line.strip(" \t,") for line in lines))

    event.listen(engine, "after_cursor_execute", record)
    upgrade(engine, MIGRATIONS, revision)
    event.remove(engine, "after_cursor_execute", record)
    return hashlib.sha256(repr(sorted(statements)).encode()).hexdigest()[:16]


def test_migrations_run_the_recorded_sql(empty_database_url: str, backend: str) -> None:
    """This also detects indirect changes, such as a new naming convention for indexes."""
    dialect = "sqlite" if backend == "sqlite" else "mysql"
    engine = make_engine(empty_database_url)
    actual = {file.name[:4]: apply_and_hash(engine, file.name[:4]) for file in FILES}
    engine.dispose()
    assert actual == {
        revision: known.get(backend, known[dialect]) for revision, known in CHECKSUMS.items()
    }, (
        f"The {backend} checksums are {actual}. Add a new migration to CHECKSUMS. "
        "If an existing migration has changed, undo the change and make it in a new migration."
    )


def test_migrations_import_no_product_code() -> None:
    for file in FILES:
        packages = {module.partition(".")[0] for module, _ in imports(tree(file))}
        assert packages - sys.stdlib_module_names <= {"alembic", "sqlalchemy"}, file.name
