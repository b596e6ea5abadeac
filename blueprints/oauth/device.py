"""POST /oauth/device_authorization, which starts a device login (RFC 8628, section 3.1)."""

from __future__ import annotations

from typing import Any
from urllib.parse import urlencode

from authlib.oauth2.rfc6749 import InvalidClientError, JsonResponse
from authlib.oauth2.rfc8628 import DeviceAuthorizationEndpoint
from flask import Response, request

from blueprints.api_common.auth import public, requires
from blueprints.oauth import clients, server
from restante.auth.audiences import check_login_audience
from restante.auth.denials import count_device_login
from restante.auth.oauth.device_flow import start_device_login
from restante.models.auth import Audience
from restante_server.extensions import app_state

PATH = "/oauth/device_authorization"
NAME = DeviceAuthorizationEndpoint.ENDPOINT_NAME
blueprint = clients.create_blueprint("oauth_device")


class _DeviceAuthorization(DeviceAuthorizationEndpoint[clients.AuthlibClient, Any]):
    CLIENT_AUTH_METHODS = clients.ALL_AUTH_METHODS

    def create_endpoint_response(self, oauth_request: server.AuthlibRequest) -> JsonResponse:
        client = self.authenticate_client(oauth_request)
        return JsonResponse(_start_login(client))


def _start_login(client: clients.AuthlibClient) -> dict[str, Any]:
    session, attempt = server.current_session(), clients.build_attempt()
    count_device_login(
        session,
        attempt,
        authenticated=client.authenticated is not None,
        from_web_page="Origin" in request.headers,
    )
    check_login_audience(server.read_resource(), Audience.API)
    login = start_device_login(
        session,
        client.name,
        requested_scope=request.form.get("scope"),
        agent_name=request.form.get("agent_name"),
        host=request.form.get("host"),
        user_agent=request.headers.get("User-Agent"),
        address=attempt.audit.address,
    )
    if login is None:
        raise InvalidClientError(server.AUTHENTICATION_FAILED, status_code=401)
    verification_url = f"{app_state().settings.public_url}/device"
    return {
        "device_code": login.device_code,
        "user_code": login.user_code,
        "verification_uri": verification_url,
        "verification_uri_complete": f"{verification_url}?{urlencode({'user_code': login.user_code})}",
        "expires_in": login.expires_in_seconds,
        "interval": login.interval_seconds,
    }


server.server.register_endpoint(_DeviceAuthorization)


@blueprint.route(PATH, methods=clients.ALL_HTTP_METHODS)
@requires(public("a device has no token before it logs in"))
def device_authorization() -> Response:
    """Return the device and user codes, and the URL where a member approves the login."""
    return server.handle_oauth_request(lambda: server.server.create_endpoint_response(NAME))
