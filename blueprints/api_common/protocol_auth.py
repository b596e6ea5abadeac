"""Authenticate requests to the MCP and A2A endpoints."""

from __future__ import annotations

from flask import Request

from blueprints.api_common.auth import (
    check_signature,
    check_unsigned,
    confirm_now,
    identify,
    is_signed,
)
from blueprints.api_common.body_limits import BodyLimit
from blueprints.api_common.call import ApiRequest
from blueprints.api_common.parsing import read_content
from restante.models.accounts import AgentProtocol
from restante.models.auth import Audience
from restante.permissions.principal import ProtocolDisabled
from restante_server.extensions import app_state


def authenticate(http_request: Request, protocol: AgentProtocol) -> ApiRequest:
    """Return the request with its caller, which has been confirmed against the database.

    A token for the protocol's own audience needs no signature. An API token must be signed as under
    `/api/v1`.

    Raises:
        Unauthenticated: The token is missing or invalid.
        SignatureError: The signature is invalid, or is missing although the tenant requires one.
        ProtocolDisabled: The tenant has turned the protocol off.
    """
    caller = identify(http_request, Audience(protocol.value))
    if is_signed(http_request.environ):
        limit = BodyLimit.PAYLOAD.size(app_state().settings)
        check_signature(http_request, caller, lambda: read_content(http_request, limit))
    confirm_now(caller)
    if protocol not in caller.principal.protocols:
        raise ProtocolDisabled
    check_unsigned(http_request, caller.principal)
    return ApiRequest(http_request, caller, {})
