"""Set up an admin's browser and an agent for tests of scope changes."""

from __future__ import annotations

from dataclasses import dataclass
from typing import Any

from tests.blueprints.console.support.browser import Browser
from tests.support.world import Caller, World

PREVIEW, APPLY = "/scopes/preview", "/scopes/apply"


@dataclass
class ScopeSetup:
    """An admin's browser and the agent whose scopes are changed."""

    world: World
    agent: Caller
    admin: Browser

    def sends(
        self, path: str, *changes: str, audit_reason: str = "drafting moves", **also: Any
    ) -> Any:
        """Post changes such as `+agent:main:read` and `-agent:main:claim`."""
        form = {
            "csrf": self.admin.token(),
            "client": self.agent.id,
            "grant": [change[1:] for change in changes if change.startswith("+")],
            "previous_grant": [change[1:] for change in changes if change.startswith("-")],
            "audit_reason": audit_reason,
            **also,
        }
        return self.admin.post(path, form)  # type: ignore[arg-type]  # repeated field

    def held(self) -> list[str]:
        """Return the agent's grants from the admin API."""
        return list(self.admin_service.get(f"admin/agents/{self.agent.id}").json["grants"])

    @property
    def admin_service(self) -> Caller:
        if not hasattr(self, "_admin_service"):
            self._admin_service = self.world.service("acme", "boss", ["tenant:agents:read"])
        return self._admin_service
