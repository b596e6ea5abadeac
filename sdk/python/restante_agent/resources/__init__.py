"""One method for each API endpoint. `Client` and `AsyncClient` take their methods from here."""

from __future__ import annotations

from restante_agent.resources.assignments import AssignmentCalls
from restante_agent.resources.callbacks import CallbackCalls
from restante_agent.resources.inbox import InboxCalls
from restante_agent.resources.leases import LeaseCalls
from restante_agent.resources.memory import MemoryCalls
from restante_agent.resources.publishing import PublishingCalls
from restante_agent.resources.rooms import RoomCalls
from restante_agent.resources.schedules import ScheduleCalls


class Calls(
    InboxCalls,
    LeaseCalls,
    MemoryCalls,
    PublishingCalls,
    AssignmentCalls,
    RoomCalls,
    ScheduleCalls,
    CallbackCalls,
):
    """Builds the `Call` for each endpoint. The docstrings describe the clients' methods."""
