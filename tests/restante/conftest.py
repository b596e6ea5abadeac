"""Fixtures for a tenant with projects `p` and `q`, an agent and events in every state."""

from __future__ import annotations

import pytest

from testkit.factories import Mailbox, Tenant, make_tenant
from tests.restante.event_states import create_event_in_every_state
from tests.support.databases import TestDatabase


@pytest.fixture
def tenant(database: TestDatabase) -> Tenant:
    return make_tenant(database)


@pytest.fixture
def mail(tenant: Tenant) -> Mailbox:
    """An agent with an empty inbox."""
    return tenant.agent()


@pytest.fixture
def gallery(mail: Mailbox) -> dict[str, bytes]:
    """The same agent's inbox with an event in every state, all in project `q`."""
    return create_event_in_every_state(mail)
