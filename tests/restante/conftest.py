"""Fixtures for a tenant with projects `p` and `q`, an agent and events in every state."""

from __future__ import annotations

import pytest

from tests.restante.event_states import create_event_in_every_state
from tests.support.factories import AgentInbox


@pytest.fixture
def events_by_state(inbox: AgentInbox) -> dict[str, bytes]:
    """The same agent's inbox with an event in every state, all in project `q`."""
    return create_event_in_every_state(inbox)
