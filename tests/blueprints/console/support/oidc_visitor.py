"""Simulate a browser that signs in through an identity provider."""

from __future__ import annotations

import html
import re
from typing import Any
from urllib.parse import urlencode

from werkzeug.test import TestResponse

from restante.audit.listing import list_entries
from restante.members.oidc_settings import RETURN_PATH
from restante.models.members import Member, Role
from tests.blueprints.console.support.browser import make_member
from tests.blueprints.console.support.rogue_provider import EMAIL, RogueProvider
from tests.support.world import World


class Visitor:
    """A browser with its own cookies."""

    def __init__(self, world: World, provider: RogueProvider) -> None:
        self.world = world
        self.provider = provider
        self.base = world.state.settings.public_url
        self.client = world.app.test_client()
        self.shown: TestResponse | None = None

    def get(self, path: str, **kwargs: Any) -> TestResponse:
        self.shown = self.client.get(path, base_url=self.base, **kwargs)
        return self.shown

    def post(self, path: str, **form: str) -> TestResponse:
        """Send a form that carries the token of the page shown last."""
        token = self.token()
        self.shown = self.client.post(path, base_url=self.base, data={"csrf": token, **form})
        return self.shown

    def token(self) -> str:
        assert self.shown is not None
        found = re.search(r'name="csrf" value="([0-9a-f]+)"', self.shown.text)
        assert found, self.shown.text
        return found[1]

    def leave(self, wanted: str = "", **form: str) -> str:
        """Start signing in and return the provider's authorization URL."""
        self.get(f"/sign-in?next={wanted}" if wanted else "/sign-in")
        return self.onward(self.post("/sign-in/oidc", **form))

    def onward(self, response: TestResponse) -> str:
        """Return the target of the page's meta refresh."""
        assert response.status_code == 200, response.text
        found = re.search(r'http-equiv="refresh" content="0;url=([^"]+)"', response.text)
        assert found, response.text
        return html.unescape(found[1])

    def come_back(self, params: dict[str, str]) -> TestResponse:
        return self.get(f"{RETURN_PATH}?{urlencode(params)}")

    def sign_in(self, wanted: str = "", **claims: Any) -> TestResponse:
        """Run the whole sign-in flow. `claims` are passed to `RogueProvider.approve`."""
        return self.come_back(self.provider.approve(self.leave(wanted), **claims))

    def pass_time(self, seconds: int) -> None:
        """Move the database's clock, and the provider's with it."""
        self.provider.ahead_seconds += seconds
        self.world.pass_time(seconds)

    def is_in(self) -> bool:
        return self.client.get("/account", base_url=self.base).status_code == 200


def invited(world: World, tenant: str = "acme", *, email: str = EMAIL) -> Member:
    """Invite a tenant admin who has not signed in yet."""
    return make_member(world, tenant, Role.TENANT_ADMIN, email)


def last_reason(world: World) -> str:
    return str(world.state.database.run(lambda s: list_entries(s, None, limit=1)).items[0].reason)
