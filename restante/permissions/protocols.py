"""The agent protocols that a tenant can turn off."""

from __future__ import annotations

from collections.abc import Collection
from enum import StrEnum

from restante.errors import RestanteError


class AgentProtocol(StrEnum):
    """A protocol that is served next to the HTTP API."""

    MCP = "mcp"
    A2A = "a2a"


class ProtocolDisabled(RestanteError):
    """The tenant has turned this protocol off. Ask a tenant admin to add it to `protocols`."""


def select_protocols(names: Collection[str]) -> tuple[AgentProtocol, ...]:
    """Return the protocols with these names, without duplicates and always in the same order."""
    return tuple(protocol for protocol in AgentProtocol if protocol in names)


def parse_protocols(stored: str) -> tuple[AgentProtocol, ...]:
    """Return the protocols in the value of a tenant's `protocols` column."""
    return select_protocols(stored.split())
