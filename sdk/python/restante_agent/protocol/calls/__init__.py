"""One method for each API endpoint. `Client` and `AsyncClient` take their methods from here."""

from __future__ import annotations

from restante_agent.protocol.calls.assignments import AssignmentCalls
from restante_agent.protocol.calls.callbacks import CallbackCalls
from restante_agent.protocol.calls.inbox import InboxCalls
from restante_agent.protocol.calls.leases import LeaseCalls
from restante_agent.protocol.calls.memory import MemoryCalls
from restante_agent.protocol.calls.publishing import PublishingCalls
from restante_agent.protocol.calls.rooms import RoomCalls
from restante_agent.protocol.calls.schedules import ScheduleCalls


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
