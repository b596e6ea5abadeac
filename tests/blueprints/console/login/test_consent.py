"""Test /oauth/authorize, the consent page and client ID metadata documents."""

from __future__ import annotations

from typing import Any
from urllib.parse import unquote

import pytest

from restante.audit.entries import MAX_REASON_CHARACTERS
from restante.auth.oauth.consent import LoginRequest
from restante.members.links import create_link
from restante.models.auth import Audience, OAuthClient
from restante.models.members import LinkPurpose, Role
from tests.blueprints.console.support.browser import (
    Browser,
    actions,
    audit_entries,
    make_member,
    signed_in,
)
from tests.blueprints.console.support.html_checks import parse_csp
from tests.blueprints.support.browser_logins import (
    DOCUMENT,
    DOCUMENT_URL,
    REDIRECT_URI,
    McpClient,
    read_redirect,
    register,
    serve_document,
    submit,
)
from tests.blueprints.support.callbacks import http
from tests.support.world import Caller, World, unknown_id, verbs


@pytest.fixture
def client(world: World) -> McpClient:
    return McpClient(signed_in(world, role=Role.TENANT_ADMIN), register(world))


def list_boxes(browser: Browser) -> dict[str, bool]:
    boxes = browser.page.all("input", name="scope")
    return {box.attributes["value"]: "checked" in box.attributes for box in boxes}


def assert_not_redirected(client: McpClient, **overrides: Any) -> None:
    response = client.authorize(**overrides)
    assert (response.status_code, response.headers.get("Location")) == (400, None), overrides
    assert all(link.attributes["href"].startswith("/") for link in client.browser.page.all("a"))


def test_admin_chooses_the_agent_and_scopes(world: World, client: McpClient) -> None:
    agent = world.agent("acme", "laptop", verbs("main", "read", "publish", "peer_memory"))
    browser = client.browser
    response = client.authorize(scope="openid offline_access", state="a b&c=é")
    assert {"Assistant", "app.example.com"} <= {item.text for item in browser.page.all("strong")}
    assert parse_csp(response)["form-action"] == "'self' https:"
    assert parse_csp(response)["frame-ancestors"] == "'none'"
    submit(browser, agent=agent.id)
    assert list_boxes(browser) == {
        "agent:main:peer_memory": False,
        "agent:main:publish": True,
        "agent:main:read": True,
    }
    result = read_redirect(submit(browser, decision="approve", scope="agent:main:read"))
    assert (result["state"], result["iss"]) == ("a b&c=é", world.state.settings.public_url)
    entry = audit_entries(world)[-1]
    assert (entry.action, entry.target) == ("client.approve", agent.id)
    assert entry.reason == f"{client.id} at app.example.com: agent:main:read"
    assert client.redeem(result["code"]).json["scope"] == "agent:main:read"


def test_login_cannot_exceed_the_request_or_the_grants(
    world: World, client: McpClient, alice: Caller
) -> None:
    client.authorize(scope="agent:main:read agent:other:read")
    submit(client.browser, agent=alice.id)
    assert list_boxes(client.browser) == {"agent:main:read": True}
    assert "not granted to this agent: agent:other:read" in client.browser.page.text
    for scopes in ([], ["agent:main:claim"], ["agent:other:read"], ["agent:*:read"], [""]):
        assert submit(client.browser, decision="approve", scope=scopes).status_code == 422
    assert ("client.approve", "done") not in actions(world)


def test_foreign_or_unknown_agent_cannot_be_chosen(world: World, client: McpClient) -> None:
    world.tenant("rival", "main")
    rival = world.agent("rival", "other", verbs("main"))
    client.authorize()
    for agent in (rival.id, unknown_id("agt"), "nonsense", ""):
        response = submit(client.browser, decision="approve", agent=agent, scope="agent:main:read")
        assert response.status_code == 422
        assert "That agent does not exist" in client.browser.page.text


def test_denial_returns_access_denied(world: World, client: McpClient) -> None:
    client.authorize()
    result = read_redirect(submit(client.browser, decision="deny"))
    assert (result["error"], result["state"]) == ("access_denied", "xyz")
    assert (result["iss"], "code" in result) == (world.state.settings.public_url, False)
    assert actions(world)[-1] == ("client.deny", "done")


def test_consent_needs_the_same_admin_and_a_csrf_token(
    world: World, client: McpClient, alice: Caller
) -> None:
    client.authorize()
    action = client.browser.page.all("form")[-1].attributes["action"]
    form = {"decision": "approve", "agent": alice.id, "scope": "agent:main:read"}
    assert client.browser.post(action, form).status_code == 403
    other = signed_in(world, role=Role.TENANT_ADMIN, email="b@example.com")
    assert other.post(action, {**form, "csrf": other.token()}).status_code == 404
    member = McpClient(signed_in(world, email="c@example.com"), client.id)
    assert member.authorize().status_code == 403
    assert ("client.approve", "done") not in actions(world)


def test_invalid_request_is_reported_to_the_client(world: World, client: McpClient) -> None:
    issuer = world.state.settings.public_url
    cases: list[tuple[dict[str, Any], str]] = [
        ({"code_challenge": None}, "invalid_request"),
        ({"code_challenge": None, "code_challenge_method": None}, "invalid_request"),
        ({"code_challenge_method": None}, "invalid_request"),
        ({"code_challenge_method": "plain"}, "invalid_request"),
        ({"code_challenge": "a" * 43 + "\n"}, "invalid_request"),
        ({"response_type": None}, "invalid_request"),
        ({"response_type": "token"}, "unsupported_response_type"),
        ({"response_type": 'é"\n'}, "unsupported_response_type"),
        ({"resource": issuer}, "invalid_target"),
        ({"resource": f"{issuer}/mcp/x"}, "invalid_target"),
        ({"resource": [f"{issuer}/mcp", "https://evil.example/mcp"]}, "invalid_target"),
        ({"scope": "tenant:agents:write"}, "invalid_scope"),
        ({"scope": "agent:*:read"}, "invalid_scope"),
        ({"scope": " "}, "invalid_scope"),
    ]
    for overrides, error in cases:
        response = client.authorize(**overrides)
        assert response.status_code == 303, overrides
        result = read_redirect(response)
        assert (result["error"], result["state"], result["iss"]) == (error, "xyz", issuer)


@pytest.mark.parametrize("is_signed_in", [True, False])
def test_hostile_redirect_uri_or_unknown_client_is_never_redirected(
    world: World, client: McpClient, *, is_signed_in: bool
) -> None:
    client = client if is_signed_in else McpClient(Browser(world), client.id)
    for uri in (
        *(None, "", "https://evil.example/callback", "//evil.example", "javascript:alert(1)"),
        *(f"{REDIRECT_URI}{tail}" for tail in ("/", "/../x", "?a=1", "#a", " ", "\n", "é")),
        *("https://app.example.com:8443/callback", "https://APP.example.com/callback"),
        *("http://app.example.com/callback", "https://app.example.com@evil.example/callback"),
        *("http://127.0.0.1:80@evil.example/callback", "http://127.0.0.1.evil.example/callback"),
        *(
            "http://localhost:1/callback",
            "http://127.0.0.1:1/other",
            "http://127.0.0.1:1/callback\n",
        ),
        *("http://127.0.0.1:99999/callback", "https://127.0.0.1/callback"),
        [REDIRECT_URI, "https://evil.example/"],
    ):
        assert_not_redirected(client, redirect_uri=uri, code_challenge=None)
    for client_id in (
        *(None, "", unknown_id("cli"), "restante-agent", "é\0", [client.id, client.id]),
        *("http://client.example.org/a", "https://client.example.org", "https://a.example/../b"),
    ):
        assert_not_redirected(client, client_id=client_id)
    assert_not_redirected(client, state="x" * 4000)
    if is_signed_in:
        assert_not_redirected(client, code_challenge=["a" * 43, "b" * 43])


def test_loopback_port_is_free_but_bound_to_the_code(client: McpClient, alice: Caller) -> None:
    uri = "http://127.0.0.1:49152/callback"
    code = client.approve(alice, redirect_uri=uri)
    assert client.redeem(code, redirect_uri=uri.replace("49152", "1")).status_code == 400
    assert client.redeem(code, redirect_uri=uri).status_code == 200


def test_request_survives_signing_in_and_reauthenticating(world: World, alice: Caller) -> None:
    browser, admin = Browser(world), make_member(world, role=Role.TENANT_ADMIN)
    client, state = McpClient(browser, register(world)), "s/+" * 400

    def reauthenticate() -> None:
        browser.follow()
        assert browser.heading == "Confirm your identity"
        link = world.state.database.run(lambda s: create_link(s, admin, LinkPurpose.SIGN_IN))
        browser.send("/sign-in/again", link=link)
        while browser.follow().status_code == 303:
            pass

    page, _, resume_url = unquote(client.authorize(state=state).location).partition("?next=")
    assert page == "/sign-in"
    browser.follow()
    browser.signs_in(admin)
    browser.follow()
    browser.follow()
    assert read_redirect(submit(browser, decision="deny"))["state"] == state
    assert browser.get(resume_url).status_code == 404

    world.pass_time(601)
    client.authorize(state=state)
    reauthenticate()
    submit(browser, agent=alice.id)
    world.pass_time(601)
    assert submit(browser, decision="approve").headers["Location"].startswith("/sign-in/again")
    reauthenticate()
    submit(browser, agent=alice.id)
    assert read_redirect(submit(browser, decision="approve"))["state"] == state


def test_document_client_logs_in_with_one_fetch(
    world: World, client: McpClient, alice: Caller
) -> None:
    network = serve_document(world, {**DOCUMENT, "client_name": "<b>Bank\u202e\ud800" + "x" * 999})
    client.id = DOCUMENT_URL
    client.authorize()
    hosts = {item.text for item in client.browser.page.all("strong")}
    assert hosts == {"client.example.org", "app.example.com"}
    assert "<b>Bank" in client.browser.page.text
    submit(client.browser, agent=alice.id)
    code = read_redirect(submit(client.browser, decision="approve"))["code"]
    assert client.refresh(client.redeem(code).json).status_code == 200
    assert len(network.addresses) == 1


def test_document_is_fetched_only_for_an_admin_and_from_a_public_address(
    world: World, client: McpClient
) -> None:
    network = serve_document(world, DOCUMENT)
    visitor = McpClient(Browser(world), DOCUMENT_URL)
    assert visitor.authorize().headers["Location"].startswith("/sign-in")
    assert visitor.redeem("rstc_unknown").json["error"] == "invalid_grant"
    member = McpClient(signed_in(world, email="c@example.com"), DOCUMENT_URL)
    assert member.authorize().status_code == 403
    private = serve_document(world, DOCUMENT, address="10.0.0.7")
    assert_not_redirected(client, client_id=DOCUMENT_URL)
    assert network.addresses == private.addresses == []


def test_invalid_document_is_never_redirected(world: World, client: McpClient) -> None:
    client.id = DOCUMENT_URL
    documents: list[dict[str, Any] | bytes] = [
        {**DOCUMENT, "client_id": DOCUMENT_URL.upper()},
        {**DOCUMENT, "redirect_uris": REDIRECT_URI},
        {**DOCUMENT, "redirect_uris": [None]},
        {**DOCUMENT, "redirect_uris": ["https://app.example.com/other"]},
        {**DOCUMENT, "token_endpoint_auth_method": "client_secret_basic"},
        {**DOCUMENT, "client_secret": "x"},
        {**DOCUMENT, "padding": "x" * 9000},
        *(http(body) for body in (b"[]", b"\xff", b"[" * 8000)),
        http(b"", status=302, fields=f"Location: {DOCUMENT_URL}\r\n"),
    ]
    for document in documents:
        serve_document(world, document)
        assert_not_redirected(client)
    for uri in ("javascript:alert(1)", "http://app.example.com/callback"):
        serve_document(world, {**DOCUMENT, "redirect_uris": [uri]})
        assert_not_redirected(client, redirect_uri=uri)


def test_error_for_a_document_client_is_a_link_instead_of_an_open_redirect(
    world: World, client: McpClient
) -> None:
    serve_document(world, DOCUMENT)
    assert client.authorize(client_id=DOCUMENT_URL, resource="x").status_code == 400
    link = client.browser.page.one("a", rel="noreferrer")
    assert link.attributes["href"].startswith(f"{REDIRECT_URI}?error=invalid_target")
    assert link.text.endswith("at app.example.com")


def test_long_client_id_leaves_room_for_the_host_and_scopes_in_the_audit_log() -> None:
    uri = f"https://{'a.' * 110}evil.example/done"
    client = OAuthClient(
        client_id="https://client.example/" + "a" * 480, name="Assistant", redirect_uris=[uri]
    )
    text = LoginRequest(client, uri, [], Audience.MCP).describe()
    assert text.startswith("https://client.example/")
    assert text.endswith(".evil.example")
    assert len(text) < MAX_REASON_CHARACTERS / 2


def test_two_requests_wait_for_one_sign_in(world: World) -> None:
    browser = Browser(world)
    client = McpClient(browser, register(world))
    tabs = {state: client.authorize(state=state).location for state in ("first", "second")}
    browser.signs_in(make_member(world, role=Role.TENANT_ADMIN))
    for state, url in tabs.items():
        browser.get(unquote(url.removeprefix("/sign-in?next=")))
        browser.follow()
        assert read_redirect(submit(browser, decision="deny"))["state"] == state
