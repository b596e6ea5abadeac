"""Restante: a durable inbox for agents that are not always online.

This package is the engine, which does not depend on Flask. Its operations take a `Session` and never
commit. Start with `inbox`, which is the core.

The packages form five layers. A package never imports from a layer above its own:

    Administration   operations, reporting, erasure
    Features         a2a, coordination, questions, schedules, sources, webhooks
    Inbox            quarantine, inbox
    Access           auth, accounts, permissions, audit
    Foundation       notifications, egress, storage

Features do not import each other. `sources` are inbound webhooks, and `webhooks` are outbound.
"""

__version__ = "0.1.0"
