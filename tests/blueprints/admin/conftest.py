from __future__ import annotations

import pytest

from tests.blueprints.support.administration import administrator
from tests.support.world import Caller, World


@pytest.fixture
def admin(world: World) -> Caller:
    return administrator(world)
