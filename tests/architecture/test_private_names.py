"""No module uses a private name of the database libraries, which any release may change.

Ruff's SLF001 misses subclasses and `getattr`, and a comment can silence it.
"""

from __future__ import annotations

import ast
import inspect
import re

import pymysql
from sqlalchemy import Connection, Pool, QueuePool

from tests.architecture.sources import SERVER, files, imports, name, tree

# PyMySQL marks these methods as internal, although their names have no underscore.
INTERNAL_METHODS = {"query", "next_result", "affected_rows", "write_packet", "escape"}
PUBLIC_MODULES = re.compile(r"pymysql($|\.([A-Z]|connect|constants|converters|cursors|err))")


def test_no_module_uses_private_names_of_pymysql_or_sqlalchemy() -> None:
    classes = (pymysql.Connection, pymysql.cursors.Cursor, Connection, Pool, QueuePool)
    source = "".join(map(inspect.getsource, classes))
    private = set(re.findall(r"(?:self\.|def )(_[a-z]\w+)", source))
    wrong = []
    for path in files(".py", *SERVER, "sdk/python/restante_agent"):
        if not re.search(r"pymysql|dbapi_connection|\bdriver\b", path.read_text()):
            continue
        wrong += [
            f"{name(path)}:{line} {module}"
            for module, line in imports(tree(path))
            if module.startswith("pymysql") and not PUBLIC_MODULES.match(module)
        ]
        wrong += [f"{name(path)} {used}" for used in find_foreign_names(tree(path), private)]
    assert not wrong


def find_foreign_names(module: ast.Module, private: set[str]) -> set[str]:
    """Return the private names that a module reads from other objects, inherits or overrides."""
    found = set()
    for node in ast.walk(module):
        match node:
            case ast.ClassDef(bases=[base]) if re.search("pymysql|Pool", ast.unparse(base)):
                found |= private & set(re.findall(r"\w+", ast.unparse(node)))
            case ast.Call(func=ast.Attribute(attr=used)) if used in INTERNAL_METHODS:
                found.add(used)
            case ast.Attribute(value=ast.Name(id="self")):
                pass
            case (
                ast.Attribute(attr=used)
                | ast.Subscript(slice=ast.Constant(value=str(used)))
                | ast.Call(func=ast.Attribute(attr="get"), args=[ast.Constant(value=str(used)), *_])
                | ast.Call(func=ast.Name(), args=[_, ast.Constant(value=str(used)), *_])
            ) if used in private:
                found.add(used)
    return found
