"""An authenticated A2A request, and the form of its responses."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass
from typing import Any, TypeVar

import orjson
from flask import Response
from sqlalchemy.orm import Session

from blueprints.a2a import legacy
from blueprints.api_common import ApiRequest, ApiResponse
from blueprints.api_common.json_rpc import Message
from restante.a2a.agents import Channel, open_channel
from restante.a2a.errors import A2AError
from restante.auth.authenticator import Caller
from restante.models.accounts import AgentProtocol
from restante.permissions.principal import ProtocolDisabled
from restante_server.extensions import AppState

T = TypeVar("T")
Work = Callable[[Session, Channel], T]


@dataclass(frozen=True, slots=True)
class ResponseEncoder:
    """The encoder of one request's JSON-RPC responses. With `is_legacy`, it writes A2A 0.3."""

    request_id: int | str | None
    is_legacy: bool = False

    def encode_result(self, result: dict[str, Any], *, is_final: bool = False) -> bytes:
        """Encode a result that is in its 1.0 form. `is_final` says that a stream ends with it."""
        if self.is_legacy:
            result = legacy.downgrade_result(result, is_final=is_final)
        return orjson.dumps({"jsonrpc": "2.0", "id": self.request_id, "result": result})

    def encode_error(self, error: A2AError) -> bytes:
        """Encode an error."""
        fields = serialize_error(error)
        if self.is_legacy:
            fields = legacy.downgrade_error(fields)
        return orjson.dumps({"jsonrpc": "2.0", "id": self.request_id, "error": fields})


@dataclass(frozen=True, slots=True)
class A2ACall:
    """A JSON-RPC request to the agent with the public id `agent_id`."""

    state: AppState
    request: ApiRequest
    agent_id: str
    message: Message
    encoder: ResponseEncoder

    def run(self, work: Work[T]) -> T:
        """Call `run_authorized` for this request."""
        return run_authorized(self.state, self.request.caller, self.agent_id, work)

    def respond(self, result: dict[str, Any]) -> Response:
        """Build the response that carries a result."""
        return ApiResponse(self.encoder.encode_result(result)).to_flask()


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
        **({"metadata": error.metadata} if error.metadata else {}),
    }
    return {"code": error.code, "message": str(error), "data": [info]}
