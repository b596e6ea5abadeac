"""Callbacks, through which the server calls an agent."""

from __future__ import annotations

from dataclasses import dataclass

from restante_agent.types.decoding import ApiObject


@dataclass(frozen=True, slots=True, kw_only=True)
class Callback(ApiObject):
    """A URL to which the server posts an agent's events. The API calls it a callback.

    Attributes:
        projects: The projects that it covers. None means all in which the agent may register one.
        status: Only an `active` callback receives deliveries. A new one is `pending_approval`.
        timeout_seconds: How long the endpoint may work on an event.
        header_names: The names of the headers for the endpoint's gateway. Values are never returned.

    """

    callback_id: str
    url: str
    mode: str
    status: str
    status_reason: str | None = None
    projects: tuple[str, ...] | None = None
    timeout_seconds: int = 60
    header_names: tuple[str, ...] = ()


@dataclass(frozen=True, slots=True, kw_only=True)
class RemovedCallback:
    """A callback that no longer exists."""

    callback_id: str
