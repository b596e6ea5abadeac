"""Check the rules for models, for the code that writes them, and for the names of lookups."""

from __future__ import annotations

import ast
import re
import subprocess
import sys
from collections import defaultdict
from pathlib import Path

import pytest

from restante.models import Model, metadata
from tests.architecture.sources import SERVER, files, name, tree
from tests.support.paths import ROOT

MODELS = {mapper.class_.__name__: mapper for mapper in Model.registry.mappers}
WRITERS = {
    "insert",
    "update",
    "delete",
    "insert_many",
    "prune_by_id",
    "BulkInsert",
    "BulkUpdate",
    "BulkDelete",
}
WRITES_ANY_TABLE = (
    "restante/erasure/",
    "restante/operations/restore.py",
    "restante/operations/tenant_delete.py",
    # It deletes its own tenant.
    "restante/operations/self_test.py",
    # It tries invalid rows, to prove that the schema rejects them.
    "restante_server/leak_test/",
)
MISTAKES = """
from sqlalchemy import select
from sqlalchemy.orm import Session
from restante.models.accounts import Tenant
from restante.models.inbox import InboxEvent

def read(session: Session) -> None:
    select(Tenant).where(Tenant.nmae == "a")  # attr-defined
    tenant = session.scalars(select(Tenant)).one()
    print(tenant.max_pending + 1)  # operator
    tenant.name = 1  # assignment
    select(InboxEvent.atempts)  # attr-defined
    due_at, attempts = session.execute(select(InboxEvent.due_at, InboxEvent.attempts)).one()
    due_at.isoformat()  # union-attr
    len(attempts)  # arg-type
"""


def list_written_models(module: ast.Module) -> set[str]:
    """Return the models that a module creates, or passes to a statement that writes."""
    imported = {
        alias.name
        for node in module.body
        if isinstance(node, ast.ImportFrom) and str(node.module).startswith("restante.models")
        for alias in node.names
    }
    written = set()
    for call in (node for node in ast.walk(module) if isinstance(node, ast.Call)):
        written.add(function := ast.unparse(call.func))
        if function.rpartition(".")[2] in WRITERS:
            written.update(ast.unparse(arg).removesuffix(".__table__") for arg in call.args)
    return written & imported & MODELS.keys()


def test_every_table_is_a_model() -> None:
    assert {mapper.local_table for mapper in MODELS.values()} == set(metadata.tables.values())


def test_relationships_never_load_lazily() -> None:
    loaders = {
        str(r): r.lazy for m in MODELS.values() for r in m.relationships if r.lazy != "raise"
    }
    assert loaders == {"Client.presence": "joined"}


def test_one_package_writes_each_table() -> None:
    writers: dict[str, dict[str, str]] = defaultdict(dict)
    for path in files(".py", *SERVER):
        if not name(path).startswith(WRITES_ANY_TABLE):
            for model in list_written_models(tree(path)):
                writers[model][name(path).split("/")[1]] = name(path)
    assert len(writers) > 70
    del writers["Inbox"]["accounts"]  # An agent is created together with its empty inbox.
    assert not [(model, *found.values()) for model, found in writers.items() if len(found) > 1]


def test_blueprints_contain_no_sql() -> None:
    lines = {
        line.strip()
        for path in files(".py", "blueprints")
        for line in re.findall(r"(?m)^ *(?:from|import) sqlalchemy.*", path.read_text())
    }
    assert lines == {"from sqlalchemy.orm import Session"}


def test_find_may_return_none_and_get_does_not() -> None:
    wrong = [
        f"{name(path)}:{node.name} -> {result}"
        for path in files(".py", *SERVER)
        for node in tree(path).body
        if isinstance(node, ast.FunctionDef)
        and (verb := re.match("_?(find|get)_", node.name))
        and (result := ast.unparse(node.returns or node)) != "Any"
        and result.endswith("| None") != (verb[1] == "find")
    ]
    assert not wrong


@pytest.mark.slow
@pytest.mark.timeout(600, func_only=True)
def test_mypy_reports_mistakes_in_queries(tmp_path: Path) -> None:
    (path := tmp_path / "mistakes.py").write_text(MISTAKES)
    argv = [sys.executable, "-m", "mypy", "--platform=darwin", str(path)]
    output = subprocess.run(argv, cwd=ROOT, capture_output=True, text=True, check=False).stdout
    assert re.findall(r"(?m)error: .*\[([a-z-]+)\]$", output) == re.findall(r"# (.+)", MISTAKES)
