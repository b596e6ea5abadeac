"""Serve A2A's JSON-RPC binding at `POST /a2a/{agent_id}` (A2A 1.0, section 9).

A mistake in the message is a JSON-RPC error with the status 200, because A2A clients do not read
the body of an error status. A failure of the HTTP request (token, permission, size, rate limit,
quota, full inbox, database) is a problem document, as in the API.
"""

from __future__ import annotations

import re
from time import perf_counter
from typing import Any

from flask import Blueprint, Response, request

from blueprints.a2a.call import A2ACall, serialize_error
from blueprints.a2a.methods import METHODS
from blueprints.api import json_rpc
from blueprints.api.auth import PUBLISH_ACCESS, requires
from blueprints.api.call import LATENCY_START_KEY
from blueprints.api.problems import UnsupportedMediaType
from blueprints.api.protocol_auth import authenticate
from blueprints.api.quotas import count_request
from restante.a2a.agents import find_agent, open_channel
from restante.a2a.errors import A2AError, ContentTypeNotSupported, VersionNotSupported
from restante.permissions.protocols import AgentProtocol
from restante_server.extensions import app_state

blueprint = Blueprint("a2a", __name__)

VERSION = "1.0"
VERSION_PARAMETER = "A2A-Version"
_SUPPORTED_VERSION = re.compile(re.escape(VERSION) + r"(\.[0-9]+)?")
_RAW_FIELDS = frozenset({"message", "metadata"})


# Clients that treat the card's URL as a base URL add a trailing slash.
@blueprint.post("/a2a/<agent_id>", strict_slashes=False)
@requires(PUBLISH_ACCESS)
def serve_a2a(agent_id: str) -> Response:
    """Respond to one JSON-RPC request, with JSON or with an SSE stream."""
    request.environ[LATENCY_START_KEY] = perf_counter()
    state = app_state()
    body: dict[str, Any] = {}
    try:
        json_rpc.check_origin(request)
        if "Authorization" not in request.headers:
            # Do not ask a client to log in for an agent that it could not call afterwards.
            state.database.run(lambda session: find_agent(session, agent_id))
        call = authenticate(request, AgentProtocol.A2A)
        state.rate_limiter.acquire(call.principal.id)
        state.database.run(lambda session: open_channel(session, call.principal, agent_id))
        body = json_rpc.read_body(call, _RAW_FIELDS)
        message = json_rpc.read_message(body)
        if message.id is None:
            raise json_rpc.InvalidRequest(
                "The request has no id. A2A has no notifications, so add one."
            )
        _check_version()
        if message.method not in METHODS:
            raise json_rpc.MethodNotFound(
                f"The method {message.method[:100]!r} does not exist in A2A {VERSION}. To start a "
                "task, use SendMessage."
            )
        if message.method != "CancelTask":
            count_request(call.caller)
        return METHODS[message.method](A2ACall(state, call, agent_id, message))
    except UnsupportedMediaType as error:
        return json_rpc.respond(
            None, 415, error=serialize_error(ContentTypeNotSupported(error.detail))
        )
    except A2AError as error:
        return json_rpc.respond(json_rpc.get_id(body), 200, error=serialize_error(error))
    except json_rpc.RpcError as error:
        status = error.status if isinstance(error, json_rpc.ForeignOrigin) else 200
        return json_rpc.respond(json_rpc.get_id(body), status, error=error.serialize())


def _check_version() -> None:
    """Raise VersionNotSupported unless the client speaks A2A 1.0 (section 3.6)."""
    version = request.headers.get(VERSION_PARAMETER) or request.args.get(VERSION_PARAMETER)
    if not version or not _SUPPORTED_VERSION.fullmatch(version):
        sent = f"is {version[:20]!r}" if version else "is missing, which means 0.3"
        raise VersionNotSupported(
            f"The {VERSION_PARAMETER} header {sent}. This agent supports only A2A {VERSION}. "
            f"Send {VERSION_PARAMETER}: {VERSION}."
        )
