"""Helpers that list and parse the repository's source files."""

from __future__ import annotations

import ast
from collections.abc import Iterator
from functools import cache
from pathlib import Path

from tests.support.paths import ROOT

SERVER = ("restante", "blueprints", "restante_server")
IGNORED_FOLDERS = {".venv", ".git", "node_modules", "instance", "dist", "__pycache__", "vendor"}


@cache
def files(suffix: str, *folders: str) -> tuple[Path, ...]:
    """Return the files with a suffix in the folders, or in the whole repository."""
    found: list[Path] = []
    pending = [ROOT / folder for folder in folders] or [ROOT]
    while pending:
        for path in sorted(pending.pop().iterdir()):
            if path.is_dir():
                hidden = path.name.startswith(".") and path.name != ".ci"
                if path.name not in IGNORED_FOLDERS and not hidden:
                    pending.append(path)
            elif path.name.endswith(suffix):
                found.append(path)
    return tuple(sorted(found))


def name(path: Path) -> str:
    """Return the path relative to the repository root."""
    return path.relative_to(ROOT).as_posix()


@cache
def tree(path: Path) -> ast.Module:
    return ast.parse(path.read_text(), filename=str(path))


def dotted(node: ast.expr) -> str:
    """Return a dotted name such as `a.b.c`. For `f().c`, return `.c`."""
    if isinstance(node, ast.Attribute):
        return f"{dotted(node.value)}.{node.attr}"
    return node.id if isinstance(node, ast.Name) else ""


def calls(module: ast.Module) -> Iterator[tuple[str, int]]:
    """Yield the dotted name and line of each call."""
    for node in ast.walk(module):
        if isinstance(node, ast.Call):
            yield dotted(node.func), node.lineno


@cache
def names_used(module: ast.Module) -> list[tuple[str, int]]:
    """Return each dotted name and its line."""
    return [
        (dotted(node), node.lineno)
        for node in ast.walk(module)
        if isinstance(node, (ast.Attribute, ast.Name))
    ]


def imports(module: ast.Module) -> Iterator[tuple[str, int]]:
    """Yield each imported module and its line. `from a import b` yields `a` and `a.b`."""
    for node in ast.walk(module):
        if isinstance(node, ast.Import):
            for alias in node.names:
                yield alias.name, node.lineno
        elif isinstance(node, ast.ImportFrom):
            yield node.module or "", node.lineno
            for alias in node.names:
                yield f"{node.module}.{alias.name}", node.lineno
