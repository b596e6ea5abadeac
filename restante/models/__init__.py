"""The models, one module per feature. Importing this package fills the metadata.

Accounts, credentials and settings are loaded and changed as objects. Events, queues and other busy
tables are read and written with statements over the models' attributes.
"""

from restante.models import (
    a2a,
    accounts,
    audit,
    auth,
    bulk,
    callbacks,
    coordination,
    database,
    inbox,
    members,
    notifications,
    outboxes,
    questions,
    schedules,
    sources,
    stats,
)
from restante.models.base import Model, metadata

__all__ = [
    "Model",
    "a2a",
    "accounts",
    "audit",
    "auth",
    "bulk",
    "callbacks",
    "coordination",
    "database",
    "inbox",
    "members",
    "metadata",
    "notifications",
    "outboxes",
    "questions",
    "schedules",
    "sources",
    "stats",
]
