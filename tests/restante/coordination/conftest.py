"""An agent that may also use its memory."""

from __future__ import annotations

import pytest

from tests.restante.coordination.memory_helpers import make_memory_agent
from tests.support.factories import AgentInbox, Tenant


@pytest.fixture
def inbox(tenant: Tenant) -> AgentInbox:
    return make_memory_agent(tenant)
