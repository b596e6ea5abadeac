"""The API for publishing events, posting to rooms and assigning work. Start with `publish`."""

from blueprints.producers import (  # noqa: F401 - The import registers their routes.
    assignments,
    directory,
    outboxes,
    publish,
    rooms,
    schedules,
)
from blueprints.producers.blueprint import coordination

__all__ = ["coordination"]
