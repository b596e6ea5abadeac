"""Fixtures for the notifications of members."""

from __future__ import annotations

import pytest

from tests.restante.member_notifications.team import Team
from tests.support.databases.per_worker import TestDatabase


@pytest.fixture
def team(database: TestDatabase) -> Team:
    return Team(database)
