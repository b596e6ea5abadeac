"""Generate mutants of a function for mutation testing."""

from __future__ import annotations

import ast
import copy
import inspect
import sys
import textwrap
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import Any

BOUNDARY = {ast.Lt: ast.LtE, ast.LtE: ast.Lt, ast.Gt: ast.GtE, ast.GtE: ast.Gt}
OPPOSITE = {
    ast.Lt: ast.GtE,
    ast.LtE: ast.Gt,
    ast.Gt: ast.LtE,
    ast.GtE: ast.Lt,
    ast.Eq: ast.NotEq,
    ast.NotEq: ast.Eq,
    ast.Is: ast.IsNot,
    ast.IsNot: ast.Is,
    ast.In: ast.NotIn,
    ast.NotIn: ast.In,
}


def mutants(function: Callable[..., Any]) -> Iterator[tuple[str, Callable[..., Any]]]:
    """Yield `(description, mutant)` pairs, changing one condition at a time.

    A mutation makes an `if` always false, removes an operand of `and` or `or`, or inverts a
    comparison. It also swaps strict and non-strict comparisons.
    """
    tree = ast.parse(textwrap.dedent(inspect.getsource(function)))
    for number, node in enumerate(ast.walk(tree)):
        for label, change in _changes(node):
            mutated = copy.deepcopy(tree)
            target = next(n for i, n in enumerate(ast.walk(mutated)) if i == number)
            description = f"{function.__name__}:{getattr(node, 'lineno', 0)} {label}"
            change(target)
            yield description, _compile(function, mutated)


def _changes(node: ast.AST) -> Iterator[tuple[str, Callable[[Any], None]]]:
    if isinstance(node, (ast.If, ast.IfExp)):
        yield f"never `{ast.unparse(node.test)}`", _never
    if isinstance(node, ast.BoolOp):
        for i, value in enumerate(node.values):
            yield f"without `{ast.unparse(value)}`", lambda n, i=i: _remove_operand(n, i)
    if isinstance(node, ast.Compare) and type(node.ops[0]) in OPPOSITE:
        yield f"turned `{ast.unparse(node)}`", lambda n: _replace_member(n, OPPOSITE)
        if type(node.ops[0]) in BOUNDARY:
            yield f"just off `{ast.unparse(node)}`", lambda n: _replace_member(n, BOUNDARY)


def _never(node: Any) -> None:
    node.test = ast.copy_location(ast.Constant(value=False), node.test)


def _remove_operand(node: Any, operand: int) -> None:
    node.values[operand] = ast.Constant(value=isinstance(node.op, ast.And))


def _replace_member(node: Any, into: dict[type[ast.cmpop], type[ast.cmpop]]) -> None:
    node.ops[0] = into[type(node.ops[0])]()


def _compile(function: Callable[..., Any], tree: ast.Module) -> Callable[..., Any]:
    names = vars(sys.modules[function.__module__])
    code = compile(ast.fix_missing_locations(tree), f"<mutant {function.__name__}>", "exec")
    real = names[function.__name__]
    exec(code, names)  # noqa: S102 - it is our own function
    compiled: Callable[..., Any] = names[function.__name__]
    names[function.__name__] = real
    return compiled


@contextmanager
def in_place_of(function: Callable[..., Any], variant: Callable[..., Any]) -> Iterator[None]:
    """Replace the function with a variant in every module that imports it."""
    name = function.__name__
    importers = [
        module
        for path, module in list(sys.modules.items())
        if path.startswith(("restante.", "tests.")) and vars(module).get(name) is function
    ]
    for importer in importers:
        setattr(importer, name, variant)
    try:
        yield
    finally:
        for importer in importers:
            setattr(importer, name, function)
