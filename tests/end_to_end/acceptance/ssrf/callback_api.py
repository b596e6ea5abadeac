"""The server under test in the network namespace, with agent and admin clients."""

from __future__ import annotations

from contextlib import suppress
from pathlib import Path
from typing import Any

import trustme
from sqlalchemy import delete

from restante.errors import Overloaded
from restante.models.callbacks import CallbackChallenge
from tests.blueprints.support.callbacks import SECRET
from tests.support.deployment import Deployment
from tests.support.serving import LiveServer
from tests.support.world import Caller

OURS, OUR_ADDRESS = "inbox.example.org", "93.184.215.20"
GRANTS = ("agent:p:read", "agent:p:claim", "agent:p:callback")


def _send(caller: Caller, method: str, path: str, body: Any) -> tuple[int, Any]:
    """Retry on 503, which is common because SQLite has one writer and requests are concurrent."""
    while (response := caller.call(method, path, json=body)).status_code == 503:
        pass
    return response.status_code, response.json


class CallbackDeployment(Deployment):
    """A deployment on SQLite with a separate public URL, whose agent registers callbacks."""

    def __init__(self, folder: Path, authority: trustme.CA) -> None:
        authority.cert_pem.write_to_path(str(folder / "ca.pem"))
        settings = {
            "RESTANTE_PUBLIC_URL": f"https://{OURS}",
            "RESTANTE_EGRESS_OWN": OUR_ADDRESS,
            "RESTANTE_EGRESS_CA_FILE": str(folder / "ca.pem"),
        }
        served = LiveServer.in_folder(folder, settings=settings)
        served.wait_until_ready()
        super().__init__(served, grants=GRANTS)
        self._admin = self.add_service("tenant:events:publish", "tenant:callbacks:write")

    def call_callbacks(self, method: str, path: str, body: Any = None) -> tuple[int, Any]:
        """Return the status and JSON of the agent's request to a path below its callbacks."""
        return _send(self.agent, method, f"A/callbacks{path}", body)

    def post_as_admin(self, path: str, body: Any) -> tuple[int, Any]:
        """Return the status and JSON of a service's request."""
        return _send(self._admin, "POST", path, body)

    def register(self, url: str) -> Any:
        """Register a callback, resetting the host's challenge rate limit if necessary."""
        body = {"url": url, "secret": SECRET, "mode": "notify"}
        while (got := self.call_callbacks("POST", "", body))[0] == 429:
            with suppress(Overloaded):
                self.served.database.run(lambda s: s.execute(delete(CallbackChallenge)))
        return got
