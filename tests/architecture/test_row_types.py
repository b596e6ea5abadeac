"""The inbox does not hide from mypy which fields a row has."""

from __future__ import annotations

import ast
from collections.abc import Iterator

import pytest

from tests.architecture.sources import dotted, files, name, tree

ROW_NAMES = {"row", "rows", "event", "events", "candidates"}
UNTYPED = {"Any", "Iterable[Any]", "Sequence[Any]", "list[Any]"}


def list_untyped_rows(module: ast.Module) -> Iterator[int]:
    """Yield the lines that type a row as Any, import `cast`, or read a field that may be missing."""
    for node in ast.walk(module):
        match node:
            case ast.arg(variable, annotation) | ast.AnnAssign(ast.Name(variable), annotation):
                if variable in ROW_NAMES and annotation and ast.unparse(annotation) in UNTYPED:
                    yield node.lineno
            case ast.ImportFrom("typing", names) if "cast" in [alias.name for alias in names]:
                yield node.lineno
            case ast.Call(function, [_, _, _]) if dotted(function) == "getattr":
                yield node.lineno


def test_inbox_gives_every_row_a_type() -> None:
    paths = files(".py", "restante/inbox")
    assert paths
    assert [
        f"{name(path)}:{line}" for path in paths for line in list_untyped_rows(tree(path))
    ] == []


@pytest.mark.parametrize(
    "code",
    [
        "def ack(row: Any): ...",
        "events: list[Any]",
        "from typing import cast",
        "getattr(row, 'result', None)",
    ],
)
def test_untyped_row_is_found(code: str) -> None:
    assert list(list_untyped_rows(ast.parse(code))) == [1]
