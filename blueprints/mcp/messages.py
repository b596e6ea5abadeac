"""Parse the JSON-RPC message of an MCP request, and find the protocol revision that it uses.

In revision 2026-07-28, each request names its revision in `params._meta` and repeats its routing
fields in headers. The older revisions agree on one in `initialize`, and send only the
`MCP-Protocol-Version` header afterwards. See "Streamable HTTP" in the MCP specification.
"""

from __future__ import annotations

import base64
import re
from collections.abc import Mapping
from dataclasses import dataclass
from typing import Any, ClassVar

import orjson
from mcp_types import CLIENT_CAPABILITIES_META_KEY, PROTOCOL_VERSION_META_KEY, jsonrpc
from mcp_types.methods import validate_client_request
from pydantic import ValidationError
from werkzeug.datastructures import Headers

from blueprints.api.raw_json import (
    MAX_ENVELOPE_PARTS,
    EnvelopeTooComplex,
    InvalidJsonObject,
    read_object,
)

CURRENT_VERSION = "2026-07-28"
HANDSHAKE_VERSIONS = ("2025-11-25", "2025-06-18")
"""The revisions that start with `initialize`, newest first."""
VERSIONS = (CURRENT_VERSION, *HANDSHAKE_VERSIONS)

VERSION_HEADER = "MCP-Protocol-Version"
_NAME_FIELDS = {"tools/call": "name", "prompts/get": "name", "resources/read": "uri"}
_BASE64_VALUE = re.compile(r"=\?base64\?(.*)\?=")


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
    code = jsonrpc.PARSE_ERROR


class InvalidRequest(RpcError):
    code = jsonrpc.INVALID_REQUEST


class ForeignOrigin(InvalidRequest):
    status = 403


class MethodNotFound(RpcError):
    code = jsonrpc.METHOD_NOT_FOUND
    status = 404


class InvalidParams(RpcError):
    code = jsonrpc.INVALID_PARAMS


class HeaderMismatch(RpcError):
    code = jsonrpc.HEADER_MISMATCH


class UnsupportedVersion(RpcError):
    code = jsonrpc.UNSUPPORTED_PROTOCOL_VERSION

    def __init__(self, requested: str) -> None:
        super().__init__(
            f"The protocol version is not supported. Use one of: {', '.join(VERSIONS)}.",
            supported=VERSIONS,
            requested=requested[:100],
        )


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
        return read_object(text, raw)
    except EnvelopeTooComplex:
        raise InvalidRequest(
            f"The message has more than {MAX_ENVELOPE_PARTS:,} fields and array items outside "
            "its payloads. Send a smaller one."
        ) from None
    except InvalidJsonObject as error:
        if isinstance(error.__context__, orjson.JSONDecodeError):
            raise ParseError(str(error)) from None
        if text.lstrip().startswith(b"["):
            raise InvalidRequest(
                "MCP does not support batches. Send one message per request."
            ) from None
        raise InvalidRequest(str(error)) from None


def get_id(body: Mapping[str, Any]) -> int | str | None:
    """Return the message's id, or None if it has no valid one."""
    return body["id"] if type(body.get("id")) in (int, str) else None


def read_message(body: Mapping[str, Any]) -> Message:
    """Return the request or notification in a parsed body. Raises InvalidRequest."""
    if body.get("jsonrpc") != "2.0":
        raise InvalidRequest('The field jsonrpc must be "2.0".')
    if type(body.get("method")) is not str:
        raise InvalidRequest("The field method must be a string.")
    if "id" in body and get_id(body) is None:
        raise InvalidRequest(
            "The field id must be a string or a 64-bit integer. Leave it out in a notification."
        )
    params = body.get("params")
    if params is not None and type(params) is not dict:
        raise InvalidRequest("The field params must be an object.")
    return Message(get_id(body), body["method"], params or {})


def select_version(message: Message, headers: Headers) -> str:
    """Return the revision that applies to a message, and check the headers that it requires.

    Raises:
        InvalidParams: `params._meta` lacks a field that the current revision requires.
        HeaderMismatch: A header is missing or differs from the body.
        UnsupportedVersion: The message names a revision that is not in `VERSIONS`.
    """
    header = headers.get(VERSION_HEADER)
    meta = message.params.get("_meta")
    meta = meta if type(meta) is dict else {}
    is_self_describing = message.id is not None and (
        PROTOCOL_VERSION_META_KEY in meta
        or header == CURRENT_VERSION
        or message.method == "server/discover"
    )
    if is_self_describing:
        _check_meta(meta)
        _check_header(VERSION_HEADER, header, meta[PROTOCOL_VERSION_META_KEY])
    _check_routing_headers(message, headers, required=is_self_describing)
    if message.method == "initialize" and not is_self_describing:
        requested = message.params.get("protocolVersion")
        return requested if requested in HANDSHAKE_VERSIONS else HANDSHAKE_VERSIONS[0]
    if header is None:
        return HANDSHAKE_VERSIONS[-1]
    if header not in VERSIONS:
        raise UnsupportedVersion(header)
    return header


def _check_meta(meta: Mapping[str, Any]) -> None:
    for key, kind, description in (
        (PROTOCOL_VERSION_META_KEY, str, "a string"),
        (CLIENT_CAPABILITIES_META_KEY, dict, "an object"),
    ):
        if type(meta.get(key)) is not kind:
            raise InvalidParams(f"params._meta must contain {key}, as {description}.")


def _check_routing_headers(message: Message, headers: Headers, *, required: bool) -> None:
    """Check that a gateway that routes by the headers has seen the same request as this server."""
    if required or "Mcp-Method" in headers:
        _check_header("Mcp-Method", headers.get("Mcp-Method"), message.method)
    if message.method in _NAME_FIELDS and (required or "Mcp-Name" in headers):
        name = message.params.get(_NAME_FIELDS[message.method])
        if type(name) is str:  # Any other value is an invalid parameter.
            _check_header("Mcp-Name", _decode_header(headers.get("Mcp-Name")), name)


def _check_header(name: str, sent: str | None, expected: str) -> None:
    if sent != expected:
        raise HeaderMismatch(
            f"The {name} header is missing or differs from the body. Set it to {expected[:100]!r}."
        )


def _decode_header(value: str | None) -> str | None:
    """Decode a value of the form `=?base64?...?=`. Return None if it is malformed."""
    encoded = _BASE64_VALUE.fullmatch(value or "")
    if encoded is None:
        return value
    try:
        return base64.b64decode(encoded[1], validate=True).decode()
    except ValueError:
        return None


def check_params(message: Message, version: str) -> None:
    """Validate a request's parameters against the schema of its revision. Raises InvalidParams."""
    try:
        validate_client_request(message.method, version, message.params)
    except ValidationError as error:
        first = error.errors(include_url=False, include_input=False)[0]
        field = ".".join(map(str, first["loc"]))
        raise InvalidParams(f"The field {field[:200]} is invalid: {first['msg']}.") from None
