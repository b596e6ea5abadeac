"""Table definitions, one module per feature. Importing this package fills the metadata."""

from restante.storage.tables import (
    a2a,
    accounts,
    audit,
    auth,
    coordination,
    inbox,
    notifications,
    quarantine,
    questions,
    schedules,
    sources,
    stats,
    webhooks,
)
from restante.storage.types import metadata

__all__ = [
    "a2a",
    "accounts",
    "audit",
    "auth",
    "coordination",
    "inbox",
    "metadata",
    "notifications",
    "quarantine",
    "questions",
    "schedules",
    "sources",
    "stats",
    "webhooks",
]
