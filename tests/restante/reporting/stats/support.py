"""Read chart points in tests."""

from __future__ import annotations

from restante.accounts.clients import get_client
from restante.ids import Prefix, encode_id
from restante.models.accounts import Client, PrincipalKind
from restante.reporting.stats.series import RANGES, ChartPoint, HistoryScope, load_series
from tests.restante.reporting.operators import operator_of
from tests.support.factories import AgentInbox


def find_agent(inbox: AgentInbox, agent_id: bytes) -> Client:
    """Return an agent of the mailbox's tenant."""
    public_id = encode_id(Prefix.AGENT, agent_id)
    return inbox.run(lambda s: get_client(s, inbox.tenant.id, PrincipalKind.AGENT, public_id))


def load_points(
    inbox: AgentInbox,
    agent_id: bytes | None = None,
    project: str | None = None,
    range_name: str = "1h",
) -> list[ChartPoint]:
    """Return the points of the mailbox's tenant, narrowed to an agent and a project if given."""
    scope = HistoryScope(
        find_agent(inbox, agent_id) if agent_id else None,
        inbox.tenant.projects[project].id if project else None,
    )
    return inbox.run(
        lambda s: load_series(s, operator_of(inbox.tenant.id), RANGES[range_name], scope)
    )
