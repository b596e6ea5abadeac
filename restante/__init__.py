"""Restante: a durable inbox for agents that are not always online.

This package is the engine, which does not depend on Flask. Its operations take a `Session` and never
commit. Start with `inbox`, which is the core.

The packages form five layers. A package never imports from a layer above its own:

    Administration   operations, member_notifications, reporting, erasure
    Features         a2a, callbacks, coordination, questions, schedules, sources
    Inbox            bulk, quarantine, inbox
    Access           members, auth, accounts, permissions, audit
    Foundation       notifications, egress, storage, models

Features do not import each other. `sources` receives webhooks, and `callbacks` sends them.
`notifications` wakes waiting agents, and `member_notifications` sends messages to people. The single
modules, such as `lifecycle` (the state machine of events) and `errors`, belong to the foundation.
The import rules in `.importlinter` enforce these layers.
"""

from typing import TYPE_CHECKING

__version__ = "0.1.0"

if not TYPE_CHECKING:

    def __getattr__(name: str) -> object:
        """Point to the SDK if an application looks for one of its classes here."""
        if name[:1].isupper() or name in {"outbox", "enqueue", "caused_by", "render_untrusted"}:
            remedy = f"For the SDK, write `from restante_agent import {name}`."
            raise ImportError(f"restante is the server's package, and has no {name}. {remedy}")
        raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
