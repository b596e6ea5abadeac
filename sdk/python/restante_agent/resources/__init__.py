"""The API's endpoints, grouped as the clients show them."""

from __future__ import annotations

from copy import copy
from functools import cached_property
from typing import Any, TypeVar

from restante_agent.resources.assignments import Assignments
from restante_agent.resources.callbacks import Callbacks
from restante_agent.resources.endpoints import Mode, Resource, Unsent
from restante_agent.resources.inbox import Events, Inbox
from restante_agent.resources.leases import LeaseCalls, Leases
from restante_agent.resources.memory import Memory
from restante_agent.resources.publishing import Agents, PublishingCalls, Receipts
from restante_agent.resources.rooms import Rooms
from restante_agent.resources.schedules import Schedules

R = TypeVar("R", bound=Resource[Any])


class Api(PublishingCalls[Mode], LeaseCalls[Mode]):
    """The main methods, and a resource for each group of other endpoints."""

    @cached_property
    def agents(self) -> Agents[Mode]:
        """The directory of agents that this client may publish to."""
        return self._open(Agents)

    @cached_property
    def assignments(self) -> Assignments[Mode]:
        """Tasks that the server routes to a suitable agent."""
        return self._open(Assignments)

    @cached_property
    def callbacks(self) -> Callbacks[Mode]:
        """The URLs to which the server posts this agent's events."""
        return self._open(Callbacks)

    @cached_property
    def events(self) -> Events[Mode]:
        """Read this agent's events without claiming them, or cancel one that you published."""
        return self._open(Events)

    @cached_property
    def inbox(self) -> Inbox[Mode]:
        """The counts, the snapshot and the cursor of this agent's inbox."""
        return self._open(Inbox)

    @cached_property
    def leases(self) -> Leases[Mode]:
        """List, resume or settle several leases at once."""
        return self._open(Leases)

    @cached_property
    def memory(self) -> Memory[Mode]:
        """The agent's key-value memory."""
        return self._open(Memory)

    @cached_property
    def receipts(self) -> Receipts[Mode]:
        """The status and result of the events that this client published."""
        return self._open(Receipts)

    @cached_property
    def rooms(self) -> Rooms[Mode]:
        """Groups of agents that all receive each post."""
        return self._open(Rooms)

    @cached_property
    def schedules(self) -> Schedules[Mode]:
        """Cron schedules, which publish an event repeatedly."""
        return self._open(Schedules)

    def _open(self, kind: type[R]) -> R:
        # A reference cycle with this client would keep its connections open after its last use.
        return kind(self.session, copy(self)._send)  # noqa: SLF001 - a copy of this object

    def __getstate__(self) -> dict[str, Any]:
        # A copy needs its own resources, because its options may differ.
        return {
            name: item
            for name, item in vars(self).items()
            if not isinstance(getattr(Api, name, None), cached_property)
        }


Calls = Api[Unsent]
"""Builds the `Call` of any endpoint, without sending it."""
