"""A tenant on a real server, with an agent and a producer that call it over HTTP."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from dataclasses import replace
from ssl import SSLContext
from typing import Any

from restante.accounts.enrollment import EnrolledClient
from restante.storage.transaction import Database
from tests.support.factories import enroll_tenant
from tests.support.listening import Listener
from tests.support.serving import LiveServer
from tests.support.world import Caller, verbs

READ_AND_CLAIM = verbs("*", "read", "claim")
ADMIN_SCOPES = ("tenant:agents:read", "tenant:agents:write", "tenant:grants:write")

Deploy = Callable[..., "Deployment"]
"""The type of the fixture `deploy`."""


class Deployment:
    """A new tenant with project `p`, agent `a` and a producer. Tokens have all granted scopes.

    Args:
        served: A server that is ready.
        grants: The agent's grants.
        require_signatures: Whether the tenant rejects unsigned writes.
        database: The connection that creates the clients, if the server's URL must not be used.
    """

    def __init__(
        self,
        served: LiveServer,
        *,
        grants: Sequence[str] = READ_AND_CLAIM,
        require_signatures: bool = False,
        database: Database | None = None,
    ) -> None:
        self.served = served
        self.tenant = enroll_tenant(
            database or served.database, "p", require_signatures=require_signatures
        )
        self.agent = self.add_agent("a", grants=grants)
        self.producer = self.add_service("tenant:events:publish")
        self._listeners: list[Listener] = []

    def add_agent(self, name: str = "", *, grants: Sequence[str] = READ_AND_CLAIM) -> Caller:
        return self._sign_in(self.tenant.agent(*grants, name=name))

    def add_service(self, *scopes: str) -> Caller:
        """Create a service. By default it may change the tenant, its agents and its settings."""
        return self._sign_in(self.tenant.service(*scopes or ADMIN_SCOPES))

    def _sign_in(self, client: EnrolledClient) -> Caller:
        caller = Caller(self.served.client, client.public_id, client.client_secret)
        return caller.signed_in("granted")

    def renew_tokens(self, served: LiveServer | None = None) -> None:
        """Sign the agent and the producer in again. With `served`, they move to that server."""
        self.served = served or self.served
        self.agent = replace(self.agent, client=self.served.client).signed_in("granted")
        self.producer = replace(self.producer, client=self.served.client).signed_in("granted")

    def build_event(self, **fields: Any) -> dict[str, Any]:
        """Return the body of a request that publishes one event to the agent."""
        return {"recipients": [self.agent.id], "project": "p", "type": "t", "payload": {}, **fields}

    def publish(self, **fields: Any) -> dict[str, Any]:
        """Publish one event to the agent, and return it."""
        return self.producer.publish(**self.build_event(**fields))[0]

    def listen(
        self,
        query: str = "",
        *,
        url: str = "",
        agent: Caller | None = None,
        method: str = "GET",
        tls: SSLContext | None = None,
    ) -> Listener:
        """Open an agent's stream. `url` names another host or a proxy."""
        agent = agent or self.agent
        address = (url or self.served.url) + agent.address(f"A/subscribe{query}")
        listener = Listener(address, agent.token, method, tls)
        self._listeners.append(listener)
        return listener

    def close(self) -> None:
        """Close every stream."""
        for listener in self._listeners:
            listener.close()
