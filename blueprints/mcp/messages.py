"""Find the protocol revision that an MCP request uses, and check the request against it.

In revision 2026-07-28, each request names its revision in `params._meta` and repeats its routing
fields in headers. The older revisions agree on one in `initialize`, and send only the
`MCP-Protocol-Version` header afterwards. See "Streamable HTTP" in the MCP specification.
"""

from __future__ import annotations

import base64
import re
from collections.abc import Mapping
from typing import Any

import orjson
from mcp_types import CLIENT_CAPABILITIES_META_KEY, PROTOCOL_VERSION_META_KEY, jsonrpc
from mcp_types.methods import validate_client_request
from pydantic import ValidationError
from werkzeug.datastructures import Headers

from blueprints.api_common.json_rpc import (
    InvalidParams,
    InvalidRequest,
    Message,
    ParseError,
    RpcError,
    parse_body,
    read_message,
)
from restante.inbox.events.json_text import find_end

CURRENT_VERSION = "2026-07-28"
BATCH_VERSION = "2025-03-26"
"""The only revision that has batches, and the only one without the version header."""
MAX_BATCH_MESSAGES = 20
HANDSHAKE_VERSIONS = ("2025-11-25", "2025-06-18", BATCH_VERSION)
"""The revisions that start with `initialize`, newest first."""
VERSIONS = (CURRENT_VERSION, *HANDSHAKE_VERSIONS)

VERSION_HEADER = "MCP-Protocol-Version"
_NAME_FIELDS = {"tools/call": "name", "prompts/get": "name", "resources/read": "uri"}
_BASE64_VALUE = re.compile(r"=\?base64\?(.*)\?=")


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
        return BATCH_VERSION
    if header not in VERSIONS:
        raise UnsupportedVersion(header)
    return header


def read_batch(text: bytes, raw: frozenset[str], headers: Headers) -> list[Message] | None:
    """Return the messages of a batch, or None if the body is not one that its revision allows.

    Raises:
        RpcError: The batch or one of its messages is malformed.
    """
    if headers.get(VERSION_HEADER, BATCH_VERSION) != BATCH_VERSION or text.lstrip()[:1] != b"[":
        return None
    try:
        kinds = list(map(type, orjson.loads(text)))
    except orjson.JSONDecodeError as error:
        raise ParseError(f"The request body is not valid JSON: {error}.") from None
    if set(kinds) != {dict} or len(kinds) > MAX_BATCH_MESSAGES:
        raise InvalidRequest(f"A batch must be an array of 1 to {MAX_BATCH_MESSAGES} objects.")
    messages = []
    for _ in kinds:  # Each message is parsed from its own bytes, which preserves its payloads.
        start = text.index(b"{")
        if (end := find_end(text, start)) is None:
            raise InvalidRequest("A message is nested too deeply for a batch. Send it by itself.")
        message, text = read_message(parse_body(text[start:end], raw)), text[end:]
        _check_routing_headers(message, headers, required=False)
        if message.method == "initialize":
            raise InvalidRequest("A batch cannot contain initialize. Send it by itself.")
        messages.append(message)
    return messages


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
