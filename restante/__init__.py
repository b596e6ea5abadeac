"""Restante: a durable inbox for agents that are not always online.

This package is the engine, which does not depend on Flask. Its operations take a `Session` and never
commit. Start with `inbox`, which is the core.

The packages form five layers. A package never imports from a layer above its own:

    Administration   operations, reporting, erasure
    Features         a2a, coordination, questions, schedules, sources, webhooks
    Inbox            quarantine, inbox
    Access           auth, accounts, permissions, audit
    Foundation       notifications, egress, storage

Features do not import each other. `sources` are webhook sources, and `webhooks` are outbound.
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
