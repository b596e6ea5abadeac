"""Test attacks on OpenID Connect sign-in: state, CSRF, issuer mix-up and redirects."""

from __future__ import annotations

import pytest

from restante.members.oidc_settings import RETURN_PATH
from tests.blueprints.console.support.oidc_visitor import Visitor, invited, last_reason
from tests.blueprints.console.support.rogue_provider import RogueProvider
from tests.support.world import World


@pytest.fixture(autouse=True)
def operator(world: World) -> None:
    invited(world)


def test_state_must_be_known_and_is_single_use(visitor: Visitor) -> None:
    params = visitor.provider.approve(visitor.leave())
    assert visitor.come_back({**params, "state": "x" * 43}).status_code == 400
    assert visitor.come_back({"code": params["code"]}).status_code == 400
    assert visitor.come_back({**params, "state": "x" * 10_000}).status_code == 400
    assert visitor.come_back(params).status_code == 303
    again = visitor.come_back(params)
    assert (again.status_code, "no longer valid" in again.text) == (400, True)


def test_state_expires_after_ten_minutes(visitor: Visitor, world: World) -> None:
    params = visitor.provider.approve(visitor.leave())
    world.pass_time(601)
    assert visitor.come_back(params).status_code == 400
    assert not visitor.is_in()


def test_state_from_another_browser_is_rejected(
    visitor: Visitor, world: World, provider: RogueProvider
) -> None:
    """Login CSRF: the victim opens the attacker's callback URL, which stays valid for the attacker."""
    params = provider.approve(visitor.leave())
    victim, naked = Visitor(world, provider), Visitor(world, provider)
    victim.get("/sign-in")
    for browser in (victim, naked):
        refused = browser.come_back(params)
        assert (refused.status_code, "another browser" in refused.text) == (400, True)
        assert not browser.is_in()
    assert visitor.come_back(params).status_code == 303


def test_code_from_another_flow_fails_pkce(visitor: Visitor, provider: RogueProvider) -> None:
    first, second = (provider.approve(visitor.leave()) for _ in range(2))
    assert visitor.come_back({**second, "code": first["code"]}).status_code == 400
    assert not visitor.is_in()


def test_duplicate_parameters_are_rejected(visitor: Visitor) -> None:
    params = visitor.provider.approve(visitor.leave())
    path = f"/sign-in/oidc/return?state={params['state']}&code={params['code']}&code=other"
    assert visitor.get(path).status_code == 400


def test_response_from_another_issuer_is_rejected(
    visitor: Visitor, provider: RogueProvider
) -> None:
    """A wrong `iss` parameter is always rejected (RFC 9207)."""
    params = provider.approve(visitor.leave())
    assert visitor.come_back({**params, "iss": "https://evil.example"}).status_code == 400
    params = provider.approve(visitor.leave())
    assert visitor.come_back({**params, "iss": provider.issuer}).status_code == 303


def test_iss_is_required_when_provider_advertises_it(
    visitor: Visitor, provider: RogueProvider
) -> None:
    provider.discovery["authorization_response_iss_parameter_supported"] = True
    assert visitor.come_back(provider.approve(visitor.leave())).status_code == 400
    params = provider.approve(visitor.leave())
    assert visitor.come_back({**params, "iss": provider.issuer}).status_code == 303


def test_provider_error_is_shown_and_audited(visitor: Visitor, world: World) -> None:
    params = visitor.provider.approve(visitor.leave())
    refused = visitor.come_back({"state": params["state"], "error": "access_denied"})
    assert (refused.status_code, "denied the sign-in" in refused.text) == (403, True)
    assert "access_denied" in last_reason(world)


def test_sign_in_replaces_and_ends_the_previous_session(visitor: Visitor, world: World) -> None:
    assert visitor.sign_in().status_code == 303
    before = visitor.client.get_cookie("restante-session-8000", domain="127.0.0.1")
    assert before is not None
    assert visitor.sign_in().status_code == 303
    after = visitor.client.get_cookie("restante-session-8000", domain="127.0.0.1")
    assert after is not None
    assert after.value != before.value
    visitor.client.set_cookie("restante-session-8000", before.value, domain="127.0.0.1")
    assert not visitor.is_in()
    visitor.client.set_cookie("restante-session-8000", "fixed-by-somebody", domain="127.0.0.1")
    assert visitor.sign_in().status_code == 303
    chosen = visitor.client.get_cookie("restante-session-8000", domain="127.0.0.1")
    assert chosen is not None
    assert chosen.value != "fixed-by-somebody"


def test_cross_site_form_cannot_start_sign_in(visitor: Visitor) -> None:
    visitor.get("/sign-in")
    for form in ({}, {"csrf": "0" * 64}):
        response = visitor.client.post("/sign-in/oidc", base_url=visitor.base, data=form)
        assert response.status_code == 403
    foreign = {"Origin": "https://evil.example"}
    sent = {"csrf": visitor.token()}
    response = visitor.client.post(
        "/sign-in/oidc", base_url=visitor.base, data=sent, headers=foreign
    )
    assert response.status_code == 403


@pytest.mark.slow
@pytest.mark.parametrize(
    "wanted",
    [
        *("//evil.example", "///evil.example", "/\\evil.example", "\\\\evil.example"),
        *(
            "https:evil.example",
            "https:/evil.example",
            "http://evil.example",
            "javascript:alert(1)",
        ),
        *(
            "data:text/html,x",
            "/\t/evil.example",
            " //evil.example",
            "/%0d%0aLocation:%20//evil.example",
        ),
        *(
            "https://127.0.0.1:8000@evil.example",
            "//127.0.0.1:8000:443@evil.example",
            "/%2f/evil.example",
        ),
        *(
            "/nowhere",
            "/sign-out",
            "/api/v1/events",
            "/account/../../evil",
            "/account#//evil.example",
        ),
    ],
)
def test_next_url_is_limited_to_console_pages(visitor: Visitor, wanted: str) -> None:
    visitor.get("/sign-in", query_string={"next": wanted})
    url = visitor.onward(visitor.post("/sign-in/oidc"))
    back = visitor.come_back(visitor.provider.approve(url))
    assert back.headers["Location"] == "/overview"


def test_state_guessing_is_rate_limited_per_address(visitor: Visitor) -> None:
    params = visitor.provider.approve(visitor.leave())
    for number in range(20):
        assert visitor.come_back({"code": "x", "state": f"guess-{number}"}).status_code == 400
    limited = visitor.come_back({"code": "x", "state": "guess"})
    assert limited.status_code == 429
    assert int(limited.headers["Retry-After"]) > 0
    assert visitor.come_back(params).status_code == 303


def test_starting_sign_in_is_rate_limited(visitor: Visitor) -> None:
    visitor.get("/sign-in")
    token = {"csrf": visitor.token()}
    codes = [
        visitor.client.post("/sign-in/oidc", base_url=visitor.base, data=token).status_code
        for _ in range(61)
    ]
    assert codes == [200] * 60 + [429]


def test_head_request_does_not_use_the_code(visitor: Visitor) -> None:
    params = visitor.provider.approve(visitor.leave())
    response = visitor.client.head(RETURN_PATH, base_url=visitor.base, query_string=params)
    assert (response.status_code, visitor.is_in()) == (405, False)
    assert visitor.come_back(params).status_code == 303


def test_response_without_a_code_is_rejected(visitor: Visitor, world: World) -> None:
    visitor.come_back(visitor.provider.approve(visitor.leave()) | {"code": ""})
    assert "code is missing" in last_reason(world)
    assert not visitor.is_in()


def test_token_response_without_an_id_token_is_rejected(visitor: Visitor, world: World) -> None:
    visitor.provider.answers["/token"] = (200, b'{"access_token": "a", "token_type": "Bearer"}')
    visitor.sign_in()
    assert "no ID token" in last_reason(world)
    assert not visitor.is_in()


def test_malformed_key_set_prevents_sign_in(visitor: Visitor) -> None:
    visitor.provider.answers["/jwks"] = (200, b'{"keys": "none"}')
    assert visitor.sign_in().status_code == 502
    assert not visitor.is_in()
