"""Log MCP clients in through /oauth/authorize, in process."""

from __future__ import annotations

import json
from dataclasses import dataclass, replace
from typing import Any
from urllib.parse import parse_qsl, urlsplit

from authlib.oauth2.rfc7636 import create_s256_code_challenge
from werkzeug.test import TestResponse

from restante.audit.entries import IN_PROCESS
from restante.auth.oauth.login_clients import register_client
from restante.egress.client import Egress
from tests.blueprints.console.support.browser import Browser
from tests.blueprints.support import mcp
from tests.blueprints.support.callbacks import http
from tests.restante.egress.canned import PUBLIC, FakeDialer, FakeResolver
from tests.support.world import Caller, World

REDIRECT_URI = "https://app.example.com/callback"
LOOPBACK_URI = "http://127.0.0.1/callback"
VERIFIER = "v" * 43
DOCUMENT_URL = "https://client.example.org/oauth/metadata-document-with-a-rather-long-name.json"
DOCUMENT = {"client_id": DOCUMENT_URL, "client_name": "Helper", "redirect_uris": [REDIRECT_URI]}


def register(world: World, name: str = "Assistant") -> str:
    """Register a client with `REDIRECT_URI` and `LOOPBACK_URI`, and return its id."""
    uris = [REDIRECT_URI, LOOPBACK_URI]
    return world.state.database.run(
        lambda s: register_client(s, name, uris, audit=IN_PROCESS)
    ).client_id


def serve_document(
    world: World, document: dict[str, Any] | bytes, *, address: str = PUBLIC
) -> FakeDialer:
    """Answer every outbound request with a JSON document, or with a raw HTTP response."""
    network = FakeDialer(
        document if isinstance(document, bytes) else http(json.dumps(document).encode())
    )
    policy = world.state.settings.egress_policy
    egress = Egress(policy, resolver=FakeResolver([[address]]), connect=network)
    world.app.extensions["restante"] = replace(world.state, egress=egress)
    return network


def read_redirect(response: TestResponse, uri: str = REDIRECT_URI) -> dict[str, str]:
    """Return the parameters of a redirect to `uri`."""
    assert response.status_code == 303, response.text
    assert response.headers["Location"].startswith(f"{uri}?")
    return dict(parse_qsl(urlsplit(response.headers["Location"]).query))


def submit(browser: Browser, **fields: Any) -> TestResponse:
    """Submit the consent page, with its checked scopes unless `scope` is given."""
    page = browser.page
    action = next(
        form.attributes["action"]
        for form in page.all("form")
        if form.attributes["action"].startswith("/consent/")
    )
    checked = [box.attributes["value"] for box in page.all("input", name="scope", checked="")]
    return browser.post(action, {**page.form(action), "scope": checked, **fields})


@dataclass
class McpClient:
    """An OAuth client, and the browser of the member who uses it."""

    browser: Browser
    id: str

    def authorize(self, **overrides: Any) -> TestResponse:
        """Open /oauth/authorize. A parameter that is None is left out."""
        parameters = {
            "response_type": "code",
            "client_id": self.id,
            "redirect_uri": REDIRECT_URI,
            "state": "xyz",
            "code_challenge": create_s256_code_challenge(VERIFIER),
            "code_challenge_method": "S256",
            **overrides,
        }
        return self.browser.get("/oauth/authorize", query_string=parameters)

    def approve(self, agent: Caller, **overrides: Any) -> str:
        """Approve a login with the suggested scopes, and return its code."""
        assert self.authorize(**overrides).status_code == 200, self.browser.answer.text
        submit(self.browser, agent=agent.id)
        response = submit(self.browser, decision="approve")
        return read_redirect(response, overrides.get("redirect_uri", REDIRECT_URI))["code"]

    def post(self, path: str = "/oauth/token", **fields: Any) -> TestResponse:
        """Send a form with the client's id. A field that is None is left out."""
        form = {"client_id": self.id, **fields}
        client = self.browser.world.app.test_client()
        return client.post(path, data={k: v for k, v in form.items() if v is not None})

    def redeem(self, code: str, /, **overrides: Any) -> TestResponse:
        fields = {"code": code, "redirect_uri": REDIRECT_URI, "code_verifier": VERIFIER}
        return self.post(grant_type="authorization_code", **fields | overrides)

    def refresh(self, tokens: dict[str, Any], **fields: Any) -> TestResponse:
        return self.post(
            grant_type="refresh_token", refresh_token=tokens["refresh_token"], **fields
        )

    def log_in(self, agent: Caller, **overrides: Any) -> dict[str, Any]:
        """Complete a login and return the token response."""
        response = self.redeem(self.approve(agent, **overrides))
        assert response.status_code == 200, response.text
        return dict(response.json)


def list_tools(agent: Caller, tokens: dict[str, Any]) -> int:
    return mcp.send(replace(agent, token=tokens["access_token"]), "tools/list").status_code
