"""An authenticated A2A request, and the form of its errors."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass
from typing import Any, TypeVar

from flask import Response

from blueprints.api.call import ApiRequest
from blueprints.api.json_rpc import Message, respond
from restante.a2a.agents import Channel, open_channel
from restante.a2a.errors import A2AError
from restante.auth.authenticator import Caller
from restante.permissions.protocols import AgentProtocol, ProtocolDisabled
from restante.session import Session
from restante_server.extensions import AppState

T = TypeVar("T")
Work = Callable[[Session, Channel], T]


@dataclass(frozen=True, slots=True)
class A2ACall:
    """A JSON-RPC request to the agent with the public id `agent_id`."""

    state: AppState
    request: ApiRequest
    agent_id: str
    message: Message

    def run(self, work: Work[T]) -> T:
        """Call `run_authorized` for this request."""
        return run_authorized(self.state, self.request.caller, self.agent_id, work)

    def respond(self, result: dict[str, Any]) -> Response:
        """Build the response that carries a result."""
        return respond(self.message.id, 200, result=result)


def run_authorized(state: AppState, caller: Caller, agent_id: str, work: Work[T]) -> T:
    """Check that the caller may still work with the agent, and run `work` in one transaction.

    This needs no request context, so a stream can use it.

    Raises:
        RestanteError: The token, the tenant's protocols or the agent no longer allow the request.
    """
    if not caller.confirmed:
        state.authenticator.reload(caller)
    principal = caller.principal
    if AgentProtocol.A2A not in principal.protocols:
        raise ProtocolDisabled
    return state.database.run(lambda s: work(s, open_channel(s, principal, agent_id)))


def serialize_error(error: A2AError) -> dict[str, Any]:
    """Return the `error` field of a response (A2A 1.0, section 9.5)."""
    info = {
        "@type": "type.googleapis.com/google.rpc.ErrorInfo",
        "reason": error.reason,
        "domain": "a2a-protocol.org",
    }
    return {"code": error.code, "message": str(error), "data": [info]}
