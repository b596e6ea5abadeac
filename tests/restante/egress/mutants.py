"""Generate mutants of the egress code, each with one rule or address range removed."""

from __future__ import annotations

import ast
import inspect
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from types import ModuleType
from typing import Any

from restante.egress import addresses, policy, url

MODULES: tuple[ModuleType, ...] = (url, policy)
# These read the settings at startup. They are not rules for URLs, and have their own tests.
SETTINGS_PARSERS = frozenset({"parse_allowlist", "parse_own_hosts", "_parse_network"})
TABLES = ("SPECIAL_V4", "SPECIAL_V6", "METADATA")


class Mutant:
    """A function with one rule removed. `name` is the source text of that rule."""

    def __init__(self, module: ModuleType, owner: str | None, tree: ast.FunctionDef, name: str):
        self.name = f"{module.__name__.rpartition('.')[2]}.{tree.name}: {name}"
        self._module = module
        self._owner = owner
        self._tree = tree

    @contextmanager
    def alive(self) -> Iterator[None]:
        """Patch the mutant in wherever the original function was imported."""
        made: dict[str, Any] = {}
        body = ast.fix_missing_locations(ast.Module([self._tree], []))
        exec(compile(body, "mutant", "exec"), self._module.__dict__, made)  # noqa: S102 - our own source
        name, function = self._tree.name, made[self._tree.name]
        if self._owner is not None:
            places = [getattr(self._module, self._owner)]
        else:
            real = getattr(self._module, name)
            places = [
                module
                for path, module in sys.modules.items()
                if path.startswith("restante.egress") and getattr(module, name, None) is real
            ]
        before = getattr(places[0], name)
        for place in places:
            setattr(place, name, function)
        try:
            yield
        finally:
            for place in places:
                setattr(place, name, before)


def mutants() -> Iterator[Mutant]:
    """Generate a mutant for each `raise EgressRefused` and each operand of `or` and `and`."""
    for module in MODULES:
        for owner, function in _functions(ast.parse(inspect.getsource(module))):
            if function.name in SETTINGS_PARSERS:
                continue
            text = ast.unparse(function)
            for index, node in enumerate(ast.walk(function)):
                if isinstance(node, ast.Raise) and "EgressRefused" in ast.unparse(node):
                    copy = _reparse(text)
                    _replace(copy, index, ast.Pass())
                    yield Mutant(module, owner, copy, ast.unparse(node)[:60])
                elif isinstance(node, ast.BoolOp):
                    for place in range(len(node.values)):
                        copy = _reparse(text)
                        within = list(ast.walk(copy))[index]
                        assert isinstance(within, ast.BoolOp)
                        left_out = ast.unparse(within.values[place])
                        # substitute the member's neutral value
                        within.values[place] = ast.Constant(isinstance(within.op, ast.And))
                        yield Mutant(module, owner, copy, f"without {left_out}"[:60])


@contextmanager
def without_range(table: str, place: int) -> Iterator[None]:
    """Remove one row from an address table."""
    real = getattr(addresses, table)
    setattr(addresses, table, real[:place] + real[place + 1 :])
    try:
        yield
    finally:
        setattr(addresses, table, real)


def _functions(tree: ast.Module) -> Iterator[tuple[str | None, ast.FunctionDef]]:
    for node in tree.body:
        if isinstance(node, ast.FunctionDef):
            yield None, node
        elif isinstance(node, ast.ClassDef):
            for inner in node.body:
                if isinstance(inner, ast.FunctionDef) and not inner.decorator_list:
                    yield node.name, inner


def _reparse(text: str) -> ast.FunctionDef:
    """Parse the function again, giving a fresh tree with the same node order."""
    (copy,) = ast.parse(text).body
    assert isinstance(copy, ast.FunctionDef)
    return copy


def _replace(tree: ast.FunctionDef, index: int, by: ast.stmt) -> None:
    wanted = list(ast.walk(tree))[index]
    for parent in ast.walk(tree):
        for _, block in ast.iter_fields(parent):
            if isinstance(block, list) and wanted in block:
                block[block.index(wanted)] = by
                return
