"""The blueprint for an agent's own URLs, with its URL converters and project selection."""

from __future__ import annotations

from collections.abc import Sequence

from flask import Blueprint
from werkzeug.routing import BaseConverter

from blueprints.api_common.fields import Slug
from restante.permissions.principal import CachedProject, Principal
from restante.permissions.scopes import ScopeAction

agents = Blueprint("agents", __name__, url_prefix="/api/v1/agents/<agent_id>")


def resolve_projects(
    agent: Principal, action: ScopeAction, slugs: Sequence[Slug] | None
) -> tuple[CachedProject, ...]:
    """Return the projects that a request names, or all permitted projects if `slugs` is None.

    Raises:
        InsufficientScope: The agent may not perform the action in a named project, or in any
            project.
    """
    if slugs is None:
        return agent.require_any(action)
    return tuple(agent.require(action, slug) for slug in dict.fromkeys(slugs))


class KeyConverter(BaseConverter):
    """A URL converter for memory keys. It matches the rest of the path, including slashes."""

    regex = "(?s:.+)"
    part_isolating = False


class EventConverter(BaseConverter):
    """A URL converter for an event ID directly under `/inbox/`.

    It excludes the names of sibling routes, so that using the wrong method on one of them returns
    405 instead of 404.
    """

    regex = "(?!(?:claim|claims|commit|release|settle|stats|turn)$)[^/]+"
