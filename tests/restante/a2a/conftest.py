"""Fixtures for an inbox and its A2A tasks."""

from __future__ import annotations

import pytest

from tests.restante.a2a.support import A2ATasks
from tests.support.factories import AgentInbox


@pytest.fixture
def tasks(inbox: AgentInbox) -> A2ATasks:
    return A2ATasks(inbox)
