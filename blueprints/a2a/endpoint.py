"""Serve A2A's JSON-RPC binding at `POST /a2a/{agent_id}` (A2A 1.0, section 9).

A mistake in the message is a JSON-RPC error with the status 200, because A2A clients do not read
the body of an error status. A failure of the HTTP request (token, permission, size, rate limit,
full inbox, database) is a problem document, as in the API.
"""

from __future__ import annotations

import re
from time import perf_counter
from typing import Any

from flask import Blueprint, Response, request

from blueprints.a2a import legacy
from blueprints.a2a.call import A2ACall, ResponseEncoder, serialize_error
from blueprints.a2a.methods import METHODS
from blueprints.a2a.stream import build_frame
from blueprints.agents.stream import HEADERS, MEDIA_TYPE
from blueprints.api_common import ApiResponse, json_rpc
from blueprints.api_common.auth import PUBLISH_ACCESS, requires
from blueprints.api_common.call import LATENCY_START_KEY
from blueprints.api_common.json_rpc import authenticate
from blueprints.api_common.problems import UnsupportedMediaType
from restante.a2a.agents import get_agent, open_channel
from restante.a2a.errors import A2AError, ContentTypeNotSupported, VersionNotSupported
from restante.models.accounts import AgentProtocol
from restante_server.extensions import app_state

blueprint = Blueprint("a2a", __name__)

VERSION = "1.0"
VERSION_PARAMETER = "A2A-Version"
_RAW_FIELDS = frozenset({"message", "metadata"})


# Clients that treat the card's URL as a base URL add a trailing slash.
@blueprint.post("/a2a/<agent_id>", strict_slashes=False)
@requires(PUBLISH_ACCESS)
def serve_a2a(agent_id: str) -> Response:
    """Respond to one JSON-RPC request, with JSON or with an SSE stream."""
    request.environ[LATENCY_START_KEY] = perf_counter()
    state = app_state()
    body: dict[str, Any] = {}
    is_legacy = False
    try:
        json_rpc.check_origin(request)
        if "Authorization" not in request.headers:
            # Do not ask a client to log in for an agent that it could not call afterwards.
            state.database.run(lambda session: get_agent(session, agent_id))
        call = authenticate(request, AgentProtocol.A2A)
        state.rate_limiter.acquire(call.principal.id)
        state.database.run(lambda session: open_channel(session, call.principal, agent_id))
        body = json_rpc.parse_body(json_rpc.read_text(call), _RAW_FIELDS)
        message = json_rpc.read_message(body)
        if message.id is None:
            raise json_rpc.InvalidRequest(
                "The request has no id. A2A has no notifications, so add one."
            )
        if _check_method(message.method) == legacy.VERSION:
            is_legacy = True
            message = legacy.upgrade_request(message)
        encoder = ResponseEncoder(message.id, is_legacy)
        return METHODS[message.method](A2ACall(state, call, agent_id, message, encoder))
    except UnsupportedMediaType as error:
        return json_rpc.respond(
            None, 415, error=serialize_error(ContentTypeNotSupported(error.detail))
        )
    except A2AError as error:
        encoded = ResponseEncoder(json_rpc.find_id(body), is_legacy).encode_error(error)
        if is_legacy and request.headers.get("Accept") == MEDIA_TYPE:
            # A 0.3 client that asks for a stream does not read a JSON body.
            return Response(build_frame(encoded), content_type=MEDIA_TYPE, headers=HEADERS)
        return ApiResponse(encoded).to_flask()
    except json_rpc.RpcError as error:
        status = error.status if isinstance(error, json_rpc.ForeignOrigin) else 200
        return json_rpc.respond(json_rpc.find_id(body), status, error=error.serialize())


def read_version() -> str:
    """Return the client's A2A version without its patch number. The default is 0.3 (section 3.6)."""
    version = request.headers.get(VERSION_PARAMETER) or request.args.get(VERSION_PARAMETER)
    return re.sub(r"^([0-9]\.[0-9])\.[0-9]+$", r"\1", version or legacy.VERSION)


def _check_method(method: str) -> str:
    """Return the client's version if it has the method. Raises VersionNotSupported or MethodNotFound."""
    version = read_version()
    if version not in (VERSION, legacy.VERSION):
        raise VersionNotSupported(
            f"The {VERSION_PARAMETER} header is {version[:20]!r}. Send {VERSION} or {legacy.VERSION}."
        )
    methods = list(METHODS if version == VERSION else legacy.METHODS)
    if method in methods:
        return version
    if method in METHODS:
        raise VersionNotSupported(
            f"To call {method}, send the header {VERSION_PARAMETER}: {VERSION}."
        )
    raise json_rpc.MethodNotFound(
        f"The method {method[:100]!r} does not exist in A2A {version}. To start a task, use {methods[0]}."
    )
