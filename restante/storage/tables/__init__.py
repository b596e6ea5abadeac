"""Table definitions, one module per feature. Importing this package fills the metadata."""

from restante.storage.tables import policies  # noqa: F401 - It imports every table.
from restante.storage.types import metadata

__all__ = ["metadata"]
