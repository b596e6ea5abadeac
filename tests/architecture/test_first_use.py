"""Import and build everything that a server leaves for first use, so that no error waits for it."""

from __future__ import annotations

import pkgutil
from collections.abc import Iterator
from importlib import import_module
from typing import Any

import pytest
from pydantic import BaseModel
from sqlalchemy import create_engine
from sqlalchemy.orm import configure_mappers

from restante.storage.statements import BulkUpdate, CompiledStatement

pytestmark = pytest.mark.quick

PACKAGES = ("blueprints", "restante", "restante_server")


@pytest.fixture(scope="module")
def module_values() -> list[Any]:
    """Import every module of the server, and return the values of their global variables."""
    return [
        value
        for package in PACKAGES
        for module in pkgutil.walk_packages(import_module(package).__path__, f"{package}.")
        for value in vars(import_module(module.name)).values()
    ]


def iter_subclasses(base: type[BaseModel]) -> Iterator[type[BaseModel]]:
    for model in base.__subclasses__():
        yield model
        yield from iter_subclasses(model)


@pytest.mark.usefixtures("module_values")
def test_every_validator_builds() -> None:
    models = {m for m in iter_subclasses(BaseModel) if m.__module__.split(".")[0] in PACKAGES}
    assert len(models) > 150
    for model in models:
        model.model_rebuild()


def test_every_statement_compiles(module_values: list[Any]) -> None:
    configure_mappers()
    statements = [
        value for value in module_values if type(value) in (CompiledStatement, BulkUpdate)
    ]
    assert len(statements) > 20
    dialects = [create_engine(f"{name}+pymysql://").dialect for name in ("mysql", "mariadb")]
    for statement in statements:
        # Other tests must compile for their own server.
        copy = CompiledStatement(statement._sql._core)._sql
        assert copy.sqlite._template
        assert all(map(copy.get_template, dialects))
