"""Test signing in with a one-time link, and signing out."""

from __future__ import annotations

import re

import pytest
from sqlalchemy import update

from restante.members.accounts import create_member
from restante.members.links import create_link
from restante.models.accounts import Tenant
from restante.models.members import LinkPurpose, Role
from tests.support.world import World

pytestmark = pytest.mark.quick


@pytest.fixture
def link(world: World) -> str:
    """The path of a one-time link."""

    def make(session: object) -> str:
        who = create_member(
            session, world.tenants["acme"], email="ops@example.com", role=Role.TENANT_ADMIN
        )
        return create_link(session, who, LinkPurpose.INVITE)

    return f"/sign-in/{world.state.database.run(make)}"


def extract_csrf(text: str) -> dict[str, str]:
    found = re.search(r'name="csrf" value="([0-9a-f]+)"', text)
    assert found
    return {"csrf": found[1]}


def test_link_signs_in_once_and_only_by_post(world: World, link: str) -> None:
    client, base = world.app.test_client(), world.state.settings.public_url
    for _ in range(2):  # A GET does not consume the link.
        confirm = client.get(link, base_url=base)
        assert confirm.status_code == 200
        assert confirm.headers["Cache-Control"] == "no-store"
        assert "frame-ancestors 'none'" in confirm.headers["Content-Security-Policy"]
    assert client.post(link, base_url=base).status_code == 403
    foreign = client.post(
        link,
        base_url=base,
        data=extract_csrf(confirm.text),
        headers={"Origin": "https://evil.example"},
    )
    assert foreign.status_code == 403
    begun = client.post(link, base_url=base, data=extract_csrf(confirm.text))
    assert (begun.status_code, begun.headers["Location"]) == (303, "/overview")
    cookie = next(c for c in begun.headers.getlist("Set-Cookie") if "session" in c)
    assert "HttpOnly" in cookie
    assert "SameSite=Lax" in cookie
    account = client.get("/account", base_url=base)
    assert (account.status_code, "ops@example.com" in account.text) == (200, True)
    assert world.app.test_client().get(link, base_url=base).status_code == 410
    out = client.post("/sign-out", base_url=base, data=extract_csrf(account.text))
    assert out.headers["Location"] == "/signed-out"
    assert client.get("/signed-out", base_url=base).status_code == 200
    assert client.get("/account", base_url=base).headers["Location"] == "/sign-in?next=/account"


def test_404_is_html_for_browsers_and_json_for_programs(
    world: World,
) -> None:
    client, base = world.app.test_client(), world.state.settings.public_url
    shown = client.get("/nowhere", base_url=base, headers={"Accept": "text/html"})
    assert (shown.status_code, shown.mimetype) == (404, "text/html")
    actual = client.get("/nowhere", base_url=base)
    assert (actual.status_code, actual.mimetype) == (404, "application/problem+json")
    assert client.get("/sign-in/rstl_none", base_url=base).status_code == 404
    assert client.get("/sign-in", base_url="http://other.example").status_code == 421


def test_link_of_a_suspended_tenant_returns_403(world: World, link: str) -> None:
    client, base = world.app.test_client(), world.state.settings.public_url
    form = extract_csrf(client.get(link, base_url=base).text)
    world.state.database.run(lambda s: s.execute(update(Tenant).values(status="suspended")))
    assert client.post(link, base_url=base, data=form).status_code == 403
    assert client.get("/account", base_url=base).headers["Location"].startswith("/sign-in")
