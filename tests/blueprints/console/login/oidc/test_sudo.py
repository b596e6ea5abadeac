"""Test reauthentication (sudo mode) for sensitive actions."""

from __future__ import annotations

from datetime import timedelta

import pytest

from restante.audit.listing import list_entries
from restante.members.accounts import create_member
from restante.members.links import LinkRejected, consume_link, create_link
from restante.members.sessions import begin_session
from restante.models.members import LinkPurpose, LoginMethod, Member, Role
from tests.blueprints.console.support.oidc_visitor import Visitor, invited
from tests.blueprints.console.support.rogue_provider import RogueProvider
from tests.support.world import World

AGAIN = "/sign-in/again?next=/account"
KEPT = "/sign-in/again?next=/sign-in/again/kept/"


@pytest.fixture
def operator(world: World) -> Member:
    return invited(world)


def link(world: World, operator: Member) -> str:
    return str(world.state.database.run(lambda s: create_link(s, operator, LinkPurpose.SIGN_IN)))


def cookie(visitor: Visitor) -> str:
    found = visitor.client.get_cookie("restante-session-8000", domain="127.0.0.1")
    assert found is not None
    return str(found.value)


def asks_to_reauthenticate(visitor: Visitor) -> bool:
    """Submit a form that requires sudo mode, and return whether it was saved for later."""
    visitor.get("/account")
    response = visitor.post("/members/invite", email="not an address", role="operator")
    assert response.status_code in (303, 422)
    return response.headers.get("Location", "").startswith(KEPT)


def test_reauthentication_is_required_after_ten_minutes(
    visitor: Visitor, world: World, operator: Member
) -> None:
    assert visitor.sign_in().status_code == 303
    assert not asks_to_reauthenticate(visitor)
    visitor.pass_time(601)
    assert asks_to_reauthenticate(visitor)


def test_oidc_reauthentication_rotates_the_cookie(
    visitor: Visitor, world: World, operator: Member
) -> None:
    visitor.sign_in()
    before = cookie(visitor)
    visitor.pass_time(1200)
    visitor.get(AGAIN)
    url = visitor.onward(visitor.post("/sign-in/again/oidc", next="/account"))
    assert "prompt=login" in url
    assert "max_age=0" in url
    back = visitor.come_back(visitor.provider.approve(url))
    assert (back.status_code, back.headers["Location"]) == (303, "/account"), back.text
    assert not asks_to_reauthenticate(visitor)
    after = cookie(visitor)
    assert after != before
    visitor.client.set_cookie("restante-session-8000", before, domain="127.0.0.1")
    assert not visitor.is_in()
    visitor.client.set_cookie("restante-session-8000", after, domain="127.0.0.1")
    entries = world.state.database.run(
        lambda s: list_entries(s, operator.tenant_id, limit=20)
    ).items
    assert "session.sudo" in [entry.action for entry in entries]
    visitor.pass_time(12 * 3600 - 1800)
    assert not visitor.is_in(), "idle for too long, and older than twelve hours"


@pytest.mark.parametrize(
    ("claims", "status"),
    [
        ({"sub": "somebody-else"}, 403),
        ({"auth_time": None}, 403),
        ({"auth_time": timedelta(minutes=-5)}, 403),
        ({"auth_time": "now"}, 400),
        ({"nonce": "another"}, 400),
    ],
    ids=str,
)
def test_failed_reauthentication_leaves_session_unchanged(
    visitor: Visitor, world: World, operator: Member, claims: dict[str, object], status: int
) -> None:
    visitor.sign_in()
    before = cookie(visitor)
    visitor.get(AGAIN)
    url = visitor.onward(visitor.post("/sign-in/again/oidc"))
    refused = visitor.come_back(visitor.provider.approve(url, **claims))
    assert refused.status_code == status
    assert cookie(visitor) == before
    assert visitor.is_in(), "the session is unchanged"


def test_reauthentication_fails_if_the_session_ended(
    visitor: Visitor, world: World, operator: Member
) -> None:
    visitor.sign_in()
    visitor.get(AGAIN)
    params = visitor.provider.approve(visitor.onward(visitor.post("/sign-in/again/oidc")))
    visitor.get("/account")
    visitor.post("/sign-out")
    assert "session has expired" in visitor.come_back(params).text
    assert not visitor.is_in()


def test_reauthentication_requires_a_session(visitor: Visitor) -> None:
    assert visitor.get(AGAIN).headers["Location"].startswith("/sign-in")
    visitor.get("/sign-in")
    assert visitor.post("/sign-in/again/oidc").status_code == 403


def test_reauthentication_by_own_fresh_link(
    visitor: Visitor, world: World, operator: Member
) -> None:
    """Links are the default in embedded mode, and for sessions that began with a link."""
    path = f"/sign-in/{link(world, operator)}"
    visitor.get(path)
    assert visitor.post(path).status_code == 303
    before = cookie(visitor)
    visitor.pass_time(601)
    other = world.state.database.run(
        lambda s: create_member(
            s, operator.tenant_id, email="other@example.com", role=Role.OPERATOR
        )
    )
    foreign, mine = link(world, other), link(world, operator)
    for wrong in ("", "nonsense", foreign):
        visitor.get(AGAIN)
        refused = visitor.post("/sign-in/again", link=wrong, next="/account")
        assert (refused.status_code, "That link is invalid" in refused.text) == (403, True)
        assert foreign not in refused.text
    assert isinstance(world.state.database.run(lambda s: consume_link(s, foreign)), Member)
    visitor.get(AGAIN)
    proved = visitor.post(
        "/sign-in/again", link=f" {visitor.base}/sign-in/{mine}\n", next="/account"
    )
    assert (proved.status_code, proved.headers["Location"]) == (303, "/account")
    assert cookie(visitor) != before
    assert not asks_to_reauthenticate(visitor)
    assert isinstance(world.state.database.run(lambda s: consume_link(s, mine)), LinkRejected)


@pytest.mark.slow
@pytest.mark.parametrize("wanted", ["//evil.example", "https://evil.example", "/sign-out", ""])
def test_next_url_is_limited_to_console_pages(
    visitor: Visitor, provider: RogueProvider, operator: Member, wanted: str
) -> None:
    visitor.sign_in()
    visitor.get("/sign-in/again", query_string={"next": wanted})
    url = visitor.onward(visitor.post("/sign-in/again/oidc", next=wanted))
    assert visitor.come_back(provider.approve(url)).headers["Location"] == "/overview"


@pytest.mark.parametrize("purpose", [LinkPurpose.INVITE, LinkPurpose.RECOVERY])
def test_link_from_the_console_leads_to_the_provider(
    visitor: Visitor, world: World, operator: Member, purpose: LinkPurpose
) -> None:
    visitor.sign_in()
    visitor.pass_time(601)
    secret = world.state.database.run(
        lambda s: create_link(s, operator, purpose, issuer_id=operator.id)
    )
    holder = Visitor(world, visitor.provider)
    for send in (holder.post, holder.get):
        holder.get("/sign-in")
        assert send(f"/sign-in/{secret}").headers["Location"] == "/sign-in"
    assert not holder.is_in()
    visitor.get(AGAIN)
    assert visitor.post("/sign-in/again", link=secret).status_code == 403
    assert asks_to_reauthenticate(visitor)


def test_configuring_a_provider_ends_the_sessions_that_bypass_it(
    visitor: Visitor, world: World, operator: Member
) -> None:
    visitor.sign_in()
    database = world.state.database
    for method in LoginMethod:
        database.context.has_identity_provider = False
        token = database.run(lambda s, method=method: begin_session(s, operator, method=method))
        database.context.has_identity_provider = True
        visitor.client.set_cookie("restante-session-8000", token, domain="127.0.0.1")
        assert visitor.is_in() == (method in (LoginMethod.OIDC, LoginMethod.LINK))


@pytest.mark.usefixtures("operator")
def test_link_for_another_device_leads_to_the_provider(visitor: Visitor, world: World) -> None:
    visitor.sign_in()
    visitor.get("/account")
    page = visitor.get(visitor.post("/account/device-link").headers["Location"]).text
    secret = "rstl_" + page.partition("rstl_")[2][:43]
    phone = Visitor(world, visitor.provider)
    assert phone.get(f"/sign-in/{secret}").headers["Location"] == "/sign-in"
    assert not phone.is_in()


@pytest.mark.usefixtures("operator")
def test_reauthentication_does_not_start_if_the_session_has_just_ended(
    visitor: Visitor, monkeypatch: pytest.MonkeyPatch
) -> None:
    visitor.sign_in()
    visitor.pass_time(1200)
    visitor.get(AGAIN)
    monkeypatch.setattr("restante.members.oidc_flow.resume_session", lambda *_: None)
    assert "session has expired" in visitor.post("/sign-in/again/oidc", next="/account").text
