"""Serve MCP at `POST /mcp`, over stateless Streamable HTTP.

Each request holds a message or a batch and gets one JSON response. There are no sessions and no
streams, so any process can serve any call. A mistake in the message is a JSON-RPC error. A failure
of the HTTP request (token, size, rate limit, database) is a problem document, as in the API.
"""

from __future__ import annotations

from collections.abc import Callable
from time import perf_counter
from typing import Any

from flask import Response, request
from mcp_types import SERVER_INFO_META_KEY
from mcp_types.methods import CACHEABLE_METHODS, CLIENT_REQUESTS

from blueprints.api_common import json_rpc
from blueprints.api_common.call import LATENCY_START_KEY, NO_STORE, ApiRequest, ApiResponse
from blueprints.api_common.json_rpc import authenticate
from blueprints.mcp import messages, tools
from restante import __version__
from restante.errors import RestanteError
from restante.models.accounts import AgentProtocol, PrincipalKind
from restante_server.extensions import app_state

SERVER_INFO = {"name": "restante", "title": "Restante inbox", "version": __version__}
CAPABILITIES: dict[str, Any] = {"tools": {}}
CACHE_MS = 300_000
"""How long a client may reuse the list of tools, which changes only with an upgrade."""
SERVER_ERROR_CODE = -32000

Result = dict[str, Any]


def handle_request() -> Response:
    """Respond to a JSON-RPC message or batch. A notification gets 202 and has no effect."""
    request.environ[LATENCY_START_KEY] = perf_counter()
    body: dict[str, Any] = {}
    try:
        if "Origin" in request.headers and request.origin not in app_state().settings.mcp_origins:
            json_rpc.check_origin(request, " Or add the origin to RESTANTE_MCP_ALLOWED_ORIGINS.")
        call = authenticate(request, AgentProtocol.MCP)
        app_state().rate_limiter.acquire(call.principal.id)
        if call.principal.kind is PrincipalKind.AGENT:
            app_state().presence.record(call.principal.id)
        text = json_rpc.read_text(call)
        if batch := messages.read_batch(text, tools.RAW_ARGUMENTS, request.headers):
            return _serve_batch(call, batch)
        body = json_rpc.parse_body(text, tools.RAW_ARGUMENTS)
        message = json_rpc.read_message(body)
        version = messages.select_version(message, request.headers)
    except json_rpc.RpcError as error:
        return json_rpc.respond(json_rpc.find_id(body), error.status, error=error.serialize())
    if message.id is None:
        return Response(status=202, headers=NO_STORE)
    try:
        return json_rpc.respond(message.id, 200, result=_dispatch(call, message, version))
    except json_rpc.RpcError as error:
        # Older clients do not read the body of an error status, and take 404 for a lost session.
        status = error.status if version == messages.CURRENT_VERSION else 200
        return json_rpc.respond(message.id, status, error=error.serialize())


def _serve_batch(call: ApiRequest, batch: list[json_rpc.Message]) -> Response:
    """Run the requests of a batch in order. Each one counts against the caller's limits."""
    replies: list[Result] = []
    for message in [message for message in batch if message.id is not None]:
        try:
            if replies:
                app_state().rate_limiter.acquire(call.principal.id)
            outcome = {"result": _dispatch(call, message, messages.BATCH_VERSION)}
        except json_rpc.RpcError as error:
            outcome = {"error": error.serialize()}
        except RestanteError as error:
            if not replies:
                raise
            # An error status would hide the results of the requests that have already run.
            outcome = {"error": {"code": SERVER_ERROR_CODE, "message": error.detail}}
        replies.append({"jsonrpc": "2.0", "id": message.id, **outcome})
    return ApiResponse(replies).to_flask() if replies else Response(status=202, headers=NO_STORE)


def _dispatch(call: ApiRequest, message: json_rpc.Message, version: str) -> Result:
    """Run a request's method and return the result in the form of the revision."""
    method = message.method
    if method not in METHODS or (method, version) not in CLIENT_REQUESTS:
        known = ", ".join(name for name in METHODS if (name, version) in CLIENT_REQUESTS)
        raise json_rpc.MethodNotFound(
            f"The method {method[:100]!r} is not supported. Use one of: {known}."
        )
    messages.check_params(message, version)
    result = METHODS[method](call, message.params, version)
    if version != messages.CURRENT_VERSION:
        return result
    caching = {"ttlMs": CACHE_MS, "cacheScope": "private"} if method in CACHEABLE_METHODS else {}
    meta = {**result.get("_meta", {}), SERVER_INFO_META_KEY: SERVER_INFO}
    return {"resultType": "complete", **caching, **result, "_meta": meta}


def _discover(call: ApiRequest, params: dict[str, Any], version: str) -> Result:
    return {
        "supportedVersions": messages.VERSIONS,
        "capabilities": CAPABILITIES,
        "instructions": tools.INSTRUCTIONS,
    }


def _initialize(call: ApiRequest, params: dict[str, Any], version: str) -> Result:
    return {
        "protocolVersion": version,
        "capabilities": CAPABILITIES,
        "serverInfo": SERVER_INFO,
        "instructions": tools.INSTRUCTIONS,
    }


def _list_tools(call: ApiRequest, params: dict[str, Any], version: str) -> Result:
    if params.get("cursor"):
        raise json_rpc.InvalidParams(
            "The cursor is invalid. The list has only one page, so leave it out."
        )
    return {"tools": tools.list_tools()}


def _call_tool(call: ApiRequest, params: dict[str, Any], version: str) -> Result:
    return tools.call_tool(call, params["name"], params.get("arguments") or {})


METHODS: dict[str, Callable[[ApiRequest, dict[str, Any], str], Result]] = {
    "server/discover": _discover,
    "initialize": _initialize,
    "ping": lambda *_: {},
    "tools/list": _list_tools,
    "tools/call": _call_tool,
    # Some clients ask for these even though the server declares no resources.
    "resources/list": lambda *_: {"resources": []},
    "resources/templates/list": lambda *_: {"resourceTemplates": []},
}
"""The handler of each method. It is served in the revisions that define the method."""
