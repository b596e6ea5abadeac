"""The API for publishing events, posting to rooms and assigning work. Start with `publish`."""

from blueprints.producers import (
    a2a_push,
    assignments,
    directory,
    projects,
    publish,
    rooms,
    schedules,
)
from blueprints.producers.blueprint import coordination

__all__ = [
    "a2a_push",
    "assignments",
    "coordination",
    "directory",
    "projects",
    "publish",
    "rooms",
    "schedules",
]
