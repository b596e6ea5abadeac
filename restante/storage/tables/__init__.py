"""Table definitions, one module per feature. Importing this package fills the metadata."""

from restante.storage.tables import (  # noqa: F401 - The import registers their tables.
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

__all__ = ["metadata"]
