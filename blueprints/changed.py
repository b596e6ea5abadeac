"""Groups of live-update topics that a route can declare with `changes=`.

After a successful request, open console pages that show one of these topics refresh themselves.
"""

from __future__ import annotations

from restante.signals.changes import Topic


class Affects:
    """The topics that each kind of write changes. A route that declares none uses `TENANT`."""

    AGENTS = (Topic.AGENTS,)
    ASSIGNMENTS = (Topic.ASSIGNMENTS, Topic.EVENTS)
    CALLBACKS = (Topic.CALLBACKS,)
    EVENTS = (Topic.EVENTS,)
    MEMORY = (Topic.MEMORY, Topic.EVENTS)
    QUARANTINE = (Topic.EVENTS, Topic.QUARANTINE)
    ROOMS = (Topic.ROOMS, Topic.EVENTS)
    SCOPES = (Topic.SCOPES, Topic.AGENTS)
    TENANT = (Topic.TENANT,)
    TURN = (Topic.EVENTS, Topic.QUARANTINE, Topic.MEMORY)
