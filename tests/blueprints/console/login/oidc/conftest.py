"""Configure `world` with a fake identity provider, for all tests in this folder."""

from __future__ import annotations

from collections.abc import Iterator

import pytest

from tests.blueprints.console.support.oidc_visitor import Visitor
from tests.blueprints.console.support.rogue_provider import CLIENT_ID, CLIENT_SECRET, RogueProvider
from tests.support.world import World


@pytest.fixture
def provider() -> Iterator[RogueProvider]:
    fake = RogueProvider()
    yield fake
    fake.close()


@pytest.fixture
def settings(provider: RogueProvider) -> dict[str, object]:
    return {
        "oidc_issuer": provider.issuer,
        "oidc_client_id": CLIENT_ID,
        "oidc_client_secret": CLIENT_SECRET,
    }


@pytest.fixture
def visitor(world: World, provider: RogueProvider) -> Visitor:
    return Visitor(world, provider)
