"""Fixtures for the tests of what all endpoints have in common."""

from __future__ import annotations

import pytest

from tests.blueprints.support.resources import Resources, create_resources
from tests.blueprints.support.signed_requests import create_signer
from tests.support.signer import Signer
from tests.support.world import Caller, World


@pytest.fixture
def home(world: World) -> Resources:
    return create_resources(world, "acme", "alice")


@pytest.fixture
def signer(alice: Caller) -> Signer:
    return create_signer(alice)
