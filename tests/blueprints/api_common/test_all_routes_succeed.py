"""Test that the baseline request for every route succeeds unmodified."""

from __future__ import annotations

import sqlite3
from contextlib import closing

import pytest

from tests.blueprints.support.resources import create_resources
from tests.blueprints.support.route_requests import CALLS, routes, token_rules
from tests.support.world import World

pytestmark = pytest.mark.slow


def test_every_route_has_a_baseline_request(world: World) -> None:
    there = {(method, rule.rule) for rule, method, _ in token_rules(world.app)}
    assert there - CALLS.keys() == set(), (
        "add these to CALLS in tests/blueprints/support/route_requests.py"
    )
    assert CALLS.keys() - there == set()


def test_every_baseline_request_succeeds(world: World, world_database_url: str) -> None:
    """Each request gets the same unused resources. Restoring them is faster than creating them."""
    resources = create_resources(world, "acme", "alice")
    file = world_database_url.removeprefix("sqlite:///")
    with closing(sqlite3.connect(file)) as database, closing(sqlite3.connect(":memory:")) as saved:
        database.backup(saved)
        for route in routes(world.app):
            response = route.call(resources.caller(route), resources.ids)
            assert response.status_code in (200, 201, 202), (str(route), response.text)
            saved.backup(database)
