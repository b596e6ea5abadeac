"""Test signing in through a well-behaved OpenID Connect provider."""

from __future__ import annotations

from urllib.parse import parse_qsl, urlsplit

import pytest

from restante.audit.listing import list_entries
from restante.members.accounts import deactivate_member, get_member_by_email, unbind_member
from restante.members.links import consume_link, create_link
from restante.models.members import LinkPurpose, Member
from tests.blueprints.console.support.oidc_visitor import Visitor, invited
from tests.blueprints.console.support.rogue_provider import EMAIL, SUBJECT, RogueProvider
from tests.support.world import World


def test_invited_member_can_sign_in_and_out(visitor: Visitor, world: World) -> None:
    who = invited(world)
    url = visitor.leave("/account")
    params = dict(parse_qsl(urlsplit(url).query))
    assert params["code_challenge_method"] == "S256"
    assert params["response_type"] == "code"
    assert params["redirect_uri"] == f"{visitor.base}/sign-in/oidc/return"
    assert {"state", "nonce", "code_challenge"} <= params.keys()
    assert "prompt" not in params
    back = visitor.come_back(visitor.provider.approve(url))
    assert (back.status_code, back.headers["Location"]) == (303, "/account"), back.text
    assert back.headers["Cache-Control"] == "no-store"
    shown = visitor.get("/account")
    assert EMAIL in shown.text
    cookie = visitor.client.get_cookie("restante-session-8000", domain="127.0.0.1")
    assert cookie is not None
    out = visitor.post("/sign-out")
    assert out.headers["Clear-Site-Data"] == '"cache"'
    assert not visitor.is_in()
    visitor.client.set_cookie("restante-session-8000", cookie.value, domain="127.0.0.1")
    assert not visitor.is_in()
    bound = world.state.database.run(lambda s: get_member_by_email(s, EMAIL))
    assert (bound.id, bound.status.value) == (who.id, "active")
    assert bound.oidc_hash is not None


def test_verifier_nonce_and_state_are_unique_per_sign_in(visitor: Visitor) -> None:
    seen = [dict(parse_qsl(urlsplit(visitor.leave()).query)) for _ in range(3)]
    for name in ("state", "nonce", "code_challenge"):
        assert len({requested[name] for requested in seen}) == 3


@pytest.mark.parametrize("said", ["Ops@Example.com", "OPS@EXAMPLE.COM"])
def test_email_match_is_case_insensitive(visitor: Visitor, world: World, said: str) -> None:
    invited(world, email="oPs@example.com")
    assert visitor.sign_in(email=said).status_code == 303


@pytest.mark.parametrize(
    "said",
    ["op\u017f@example.com", "ops@e\u00d7ample.com", "ops@example.com ", "ops@example.com\u0000"],
)
def test_lookalike_email_is_rejected(visitor: Visitor, world: World, said: str) -> None:
    """The long s uppercases to `S`, and MySQL ignores trailing spaces in comparisons."""
    invited(world)
    assert visitor.sign_in(email=said).status_code == 403
    assert not visitor.is_in()


def test_bound_member_is_identified_by_subject_not_email(
    visitor: Visitor, world: World, provider: RogueProvider
) -> None:
    invited(world)
    assert visitor.sign_in().status_code == 303
    renamed = Visitor(world, provider)
    assert renamed.sign_in(email="other@example.com", email_verified=False).status_code == 303
    assert EMAIL in renamed.get("/account").text
    heir = Visitor(world, provider)
    refused = heir.sign_in(sub="subject-2")
    assert (refused.status_code, "another account" in refused.text) == (403, True)
    assert not heir.is_in()
    who = world.state.database.run(lambda s: get_member_by_email(s, EMAIL))
    world.state.database.run(lambda s: unbind_member(s, who))
    assert not renamed.is_in()
    assert heir.sign_in(sub="subject-2").status_code == 303


@pytest.mark.parametrize(
    ("claims", "words"),
    [
        ({"email": "nobody@example.com"}, "invite this email address"),
        ({"email_verified": False}, "not verified"),
        ({"email_verified": None}, "not verified"),
        ({"email_verified": "true"}, "not verified"),
        ({"email_verified": 1}, "not verified"),
        ({"email": None}, "did not send an email address"),
        ({"email": ["ops@example.com"]}, "did not send an email address"),
        ({"email": "<script>alert(1)</script>@example.com"}, "&lt;script&gt;"),
    ],
)
def test_unknown_or_unverified_email_returns_403_with_reason(
    visitor: Visitor, world: World, claims: dict[str, object], words: str
) -> None:
    invited(world)
    refused = visitor.sign_in(**claims)
    assert refused.status_code == 403
    assert words in refused.text
    assert "acme" not in refused.text
    assert "<script>" not in refused.text
    assert not visitor.is_in()
    assert "prompt=login" in visitor.onward(visitor.post("/sign-in/oidc", another="yes"))
    entry = world.state.database.run(lambda s: list_entries(s, None, limit=1)).items[0]
    assert (entry.action, entry.outcome) == ("signin.refuse", "refused")
    assert entry.actor_id == (
        str(claims["email"]) if isinstance(claims.get("email"), str) else entry.actor_id
    )


def test_disabled_operator_cannot_sign_in(visitor: Visitor, world: World) -> None:
    who = invited(world)
    assert visitor.sign_in().status_code == 303
    world.state.database.run(lambda s: deactivate_member(s, who.tenant_id, who.id))
    assert not visitor.is_in()
    assert "disabled" in visitor.sign_in().text
    assert not visitor.is_in()


def test_oidc_sign_in_invalidates_the_invitation_link(visitor: Visitor, world: World) -> None:
    who = invited(world)
    secret = world.state.database.run(lambda s: create_link(s, who, LinkPurpose.INVITE))
    assert visitor.sign_in().status_code == 303
    assert not isinstance(world.state.database.run(lambda s: consume_link(s, secret)), Member)


def test_userinfo_supplies_claims_missing_from_id_token(
    visitor: Visitor, world: World, provider: RogueProvider
) -> None:
    invited(world)
    userinfo = {"email": EMAIL, "email_verified": True}
    assert visitor.sign_in(email=None, email_verified=None, userinfo=userinfo).status_code == 303
    stranger = Visitor(world, provider)
    wrong = stranger.sign_in(sub="subject-3", email=None, userinfo={**userinfo, "sub": SUBJECT})
    assert wrong.status_code == 400
    mixed = stranger.sign_in(
        sub="subject-3", email=EMAIL, email_verified=None, userinfo={"email_verified": True}
    )
    assert (mixed.status_code, stranger.is_in()) == (403, False)


def test_link_to_a_question_leads_through_the_provider(visitor: Visitor, world: World) -> None:
    invited(world)
    link = f"/questions/evt_{'0' * 32}"
    assert visitor.get(link).headers["Location"] == f"/sign-in?next={link}"
    assert visitor.sign_in(link).headers["Location"] == link


def test_member_of_two_tenants_chooses_one(
    visitor: Visitor, world: World, provider: RogueProvider
) -> None:
    world.tenant("rival")
    invited(world)
    there = invited(world, "rival")
    world.tenant("third")
    back = visitor.sign_in("/account")
    assert back.headers["Location"] == "/sign-in/which"
    shown = visitor.get("/sign-in/which")
    assert "rival" in shown.text
    assert "third" not in shown.text
    before = visitor.client.get_cookie("restante-session-8000", domain="127.0.0.1")
    visitor.get("/sign-in/which")
    forged = visitor.post("/sign-in/which", member="opr_" + "0" * 32)
    assert forged.status_code == 404
    visitor.get("/sign-in/which")
    changed = visitor.post("/sign-in/which", member=there.public_id)
    assert (changed.status_code, changed.headers["Location"]) == (303, "/account")
    after = visitor.client.get_cookie("restante-session-8000", domain="127.0.0.1")
    assert before is not None
    assert after is not None
    assert before.value != after.value
    assert "rival" in visitor.get("/account").text
    visitor.client.set_cookie("restante-session-8000", before.value, domain="127.0.0.1")
    assert not visitor.is_in()


def test_oidc_routes_are_absent_without_a_provider(visitor: Visitor, world: World) -> None:
    object.__setattr__(world.state, "oidc_flow", None)
    assert "/sign-in/oidc" not in visitor.get("/sign-in").text
    assert visitor.get("/sign-in/oidc/return?state=x&code=y").status_code == 404


def test_tenant_chooser_mentions_only_one_membership(visitor: Visitor, world: World) -> None:
    invited(world)
    visitor.sign_in("/account")
    shown = " ".join(visitor.get("/sign-in/which").text.split())
    assert "more than one tenant" not in shown
    assert "gives you access only to" in shown


@pytest.mark.parametrize("status", [400, 401, 403])
def test_proxy_error_is_not_blamed_on_the_client_secret(
    visitor: Visitor, caplog: pytest.LogCaptureFixture, status: int
) -> None:
    visitor.provider.answers["/token"] = (status, b"<html>Blocked</html>")
    visitor.sign_in()
    assert not visitor.is_in()
    assert f"returned HTTP {status} without an OAuth error" in caplog.text


def test_each_tab_reaches_its_own_page(visitor: Visitor, world: World) -> None:
    invited(world)
    third_tab = visitor.get("/sign-in?next=/questions")
    first, second = (visitor.provider.approve(visitor.leave(p)) for p in ("/account", "/events"))
    assert visitor.come_back(first).location == "/account"
    assert visitor.come_back(second).location == "/events"
    assert visitor.get("/sign-in?next=/questions").location == "/questions"  # A reloaded tab.
    visitor.shown = third_tab
    url = visitor.onward(visitor.post("/sign-in/oidc", next="/questions"))
    assert visitor.come_back(visitor.provider.approve(url)).location == "/questions"
    assert visitor.is_in()


def test_tenant_chooser_leads_to_the_page_of_its_own_tab(visitor: Visitor, world: World) -> None:
    world.tenant("rival")
    invited(world)
    invited(world, "rival")
    first, _ = visitor.leave("/account"), visitor.leave("/events")
    chooser = visitor.get(visitor.come_back(visitor.provider.approve(first)).location)
    assert 'name="next" value="/account"' in chooser.text


def test_form_works_only_in_its_own_tenant(visitor: Visitor, world: World) -> None:
    world.tenant("rival")
    invited(world)
    rival = invited(world, "rival")

    def choose_rival() -> None:
        visitor.get("/sign-in/which")
        assert visitor.post("/sign-in/which", member=rival.public_id).status_code == 303

    visitor.sign_in()
    choose_rival()
    first_tab = visitor.get("/account")
    visitor.sign_in()
    visitor.shown = first_tab
    assert visitor.post("/sign-out").status_code == 403
    choose_rival()
    visitor.shown = first_tab
    assert visitor.post("/sign-out").status_code == 303


def test_saved_form_outlasts_a_sign_in_in_another_tab(visitor: Visitor, world: World) -> None:
    invited(world)
    visitor.sign_in(auth_time=None)
    visitor.get("/account")
    saved = visitor.post("/services/new", name="shop").location.partition("next=")[2]
    visitor.sign_in()
    assert ">shop<" in visitor.get(saved).text


def test_disabled_invitee_is_not_bound_to_the_identity(visitor: Visitor, world: World) -> None:
    member = invited(world)
    world.state.database.run(lambda s: deactivate_member(s, member.tenant_id, member.id))
    assert visitor.sign_in().status_code == 403
    assert world.state.database.run(lambda s: get_member_by_email(s, EMAIL)).oidc_hash is None
