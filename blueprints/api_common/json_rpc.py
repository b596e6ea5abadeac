"""Authenticate and read JSON-RPC 2.0 requests and build their responses, for MCP and A2A."""

from __future__ import annotations

import re
from collections.abc import Mapping
from dataclasses import dataclass
from typing import Any, ClassVar

import orjson
from flask import Request, Response

from blueprints.api_common import auth, raw_json
from blueprints.api_common.body_limits import BodyLimit
from blueprints.api_common.call import ApiRequest, ApiResponse
from blueprints.api_common.parsing import read_bytes, read_content
from blueprints.api_common.problems import MalformedJson
from restante.models.accounts import AgentProtocol
from restante.models.auth import Audience
from restante.permissions.principal import ProtocolDisabled
from restante_server.extensions import app_state

_LOOPBACK = re.compile(r"http://(localhost|127\.0\.0\.1|\[::1\])(:[0-9]+)?")


class RpcError(Exception):
    """A JSON-RPC error (JSON-RPC 2.0, section 5.1). `status` is its HTTP status."""

    code: ClassVar[int]
    status: ClassVar[int] = 400

    def __init__(self, message: str, **data: Any) -> None:
        super().__init__(message)
        self.data = data

    def serialize(self) -> dict[str, Any]:
        """Return the `error` field of the response."""
        fields = {"code": self.code, "message": str(self)}
        return {**fields, "data": self.data} if self.data else fields


class ParseError(RpcError):
    code = -32700


class InvalidRequest(RpcError):
    code = -32600


class ForeignOrigin(InvalidRequest):
    status = 403


class MethodNotFound(RpcError):
    code = -32601
    status = 404


class InvalidParams(RpcError):
    code = -32602


@dataclass(frozen=True, slots=True)
class Message:
    """A JSON-RPC request, or a notification if `id` is None."""

    id: int | str | None
    method: str
    params: dict[str, Any]


def parse_body(text: bytes, raw: frozenset[str]) -> dict[str, Any]:
    """Parse a body as one JSON object, in which the fields named in `raw` become `RawJson`.

    Raises:
        ParseError: The body is not JSON.
        InvalidRequest: The body is a batch or a single value, repeats a field or is too complex.
    """
    try:
        return raw_json.read_object(text, raw)
    except raw_json.EnvelopeTooComplex:
        raise InvalidRequest(
            f"The message has more than {raw_json.MAX_ENVELOPE_PARTS:,} fields and array items outside "
            "its payloads. Send a smaller one."
        ) from None
    except raw_json.InvalidJsonObject as error:
        if isinstance(error.__context__, orjson.JSONDecodeError):
            raise ParseError(str(error)) from None
        if text.lstrip().startswith(b"["):
            raise InvalidRequest(
                "This protocol version has no batches. Send one message per request."
            ) from None
        raise InvalidRequest(str(error)) from None


def find_id(body: Mapping[str, Any]) -> int | str | None:
    """Return the message's id, or None if it has no valid one."""
    return body["id"] if type(body.get("id")) in (int, str) else None


def read_message(body: Mapping[str, Any]) -> Message:
    """Return the request or notification in a parsed body. Raises InvalidRequest."""
    if body.get("jsonrpc") != "2.0":
        raise InvalidRequest('The field jsonrpc must be "2.0".')
    if type(body.get("method")) is not str:
        raise InvalidRequest("The field method must be a string.")
    if "id" in body and find_id(body) is None:
        raise InvalidRequest(
            "The field id must be a string or a 64-bit integer. Leave it out in a notification."
        )
    params = body.get("params")
    if params is not None and type(params) is not dict:
        raise InvalidRequest("The field params must be an object.")
    return Message(find_id(body), body["method"], params or {})


def respond(id: int | str | None, status: int, **outcome: Any) -> Response:
    """Build the response to a request. `outcome` is its `result` or its `error`."""
    return ApiResponse({"jsonrpc": "2.0", "id": id, **outcome}, status).to_flask()


def check_origin(http_request: Request, hint: str = "") -> None:
    """Raise ForeignOrigin if a web page of another site sent the request.

    An origin that equals the Host header proves nothing, because DNS rebinding controls both. The
    exceptions are the loopback names, which no attacker's DNS server resolves.
    """
    origin = http_request.headers.get("Origin")
    if origin is None or origin == app_state().settings.public_url:
        return
    if origin != f"http://{http_request.headers.get('Host')}" or not _LOOPBACK.fullmatch(origin):
        raise ForeignOrigin(
            "Web pages of other origins cannot call this endpoint. Send the request from a "
            f"server or a native client, without an Origin header.{hint}"
        )


def read_text(call: ApiRequest) -> bytes:
    """Read a body of one payload plus 64 KiB. Raises ParseError if it is empty or incomplete."""
    try:
        call.raw_body = read_bytes(call.http_request, BodyLimit.PAYLOAD.size(app_state().settings))
    except MalformedJson as error:
        raise ParseError(error.detail) from None
    return call.raw_body


def authenticate(http_request: Request, protocol: AgentProtocol) -> ApiRequest:
    """Return the request with its caller, which has been confirmed against the database.

    A token for the protocol's own audience needs no signature. An API token must be signed as under
    `/api/v1`.

    Raises:
        Unauthenticated: The token is missing or invalid.
        SignatureError: The signature is invalid, or is missing although the tenant requires one.
        ProtocolDisabled: The tenant has turned the protocol off.
    """
    caller = auth.identify(http_request, Audience(protocol.value))
    if auth.is_signed(http_request.environ):
        limit = BodyLimit.PAYLOAD.size(app_state().settings)
        auth.check_signature(http_request, caller, lambda: read_content(http_request, limit))
    auth.confirm_now(caller)
    if protocol not in caller.principal.protocols:
        raise ProtocolDisabled
    auth.check_unsigned(http_request, caller.principal)
    app_state().presence.record_success(caller.principal.id)
    return ApiRequest(http_request, caller, {})
