"""Test session cookies, expiry, sign-out and the session list."""

from __future__ import annotations

from pathlib import Path

import pytest

from blueprints.console.common.cookies import FlashSessionInterface
from restante.members.sessions import list_sessions
from restante.models.members import Role
from tests.blueprints.console.support.browser import (
    SESSION,
    Browser,
    actions,
    audit_entries,
    make_member,
    signed_in,
)
from tests.support.serving import copy_sqlite_template
from tests.support.world import Caller, World, open_world

pytestmark = pytest.mark.quick


def is_cookie_valid(browser: Browser, cookie: str) -> bool:
    """Return whether a copy of the cookie still opens a page."""
    thief = Browser(browser.world)
    thief.client.set_cookie(SESSION, cookie, domain="127.0.0.1")
    return thief.get("/account").status_code == 200


def test_sign_in_always_starts_a_new_session(world: World) -> None:
    who = make_member(world)
    browser = Browser(world)
    planted = "rsts_" + "a" * 43
    browser.client.set_cookie(SESSION, planted, domain="127.0.0.1")
    browser.signs_in(who)
    first = browser.cookie()
    assert first is not None
    assert first != planted
    assert not is_cookie_valid(browser, planted)
    browser.signs_in(who)
    second = browser.cookie()
    assert second not in (None, first)
    assert not is_cookie_valid(browser, first), "the previous session ended"
    assert is_cookie_valid(browser, str(second))


def flags(header: str) -> set[str]:
    return {part.strip().lower() for part in header.split(";")[1:]}


def test_cookie_flags_on_loopback(world: World) -> None:
    browser = Browser(world)
    browser.get("/device?user_code=X")
    browser.get(browser.answer.headers["Location"])
    given = browser.answer.headers.getlist("Set-Cookie")
    browser.signs_in(make_member(world, role=Role.TENANT_ADMIN))
    given += browser.answer.headers.getlist("Set-Cookie")
    browser.post("/sign-out", {"csrf": browser.token()})
    given += browser.answer.headers.getlist("Set-Cookie")
    assert len(given) >= 4
    for header in given:
        assert {"httponly", "samesite=lax", "path=/"} <= flags(header), header
        assert "secure" not in flags(header)
        assert "domain" not in header.lower()


class TestCookiesOnHttps:
    """The same server under the address that it has in production."""

    @pytest.fixture
    def settings(self) -> dict[str, object]:
        return {"public_url": "https://inbox.example.com"}

    def test_cookies_use_the_host_prefix(self, world: World) -> None:
        browser = Browser(world)
        browser.get("/sign-in?next=/device")
        given = browser.answer.headers.getlist("Set-Cookie")
        assert (
            browser.signs_in(make_member(world, role=Role.TENANT_ADMIN)).headers["Location"]
            == "/account/passkeys/new?next=/device"
        )
        given += browser.answer.headers.getlist("Set-Cookie")
        assert len(given) == 4
        for header in given:
            assert header.startswith("__Host-"), header
            assert {"secure", "httponly", "samesite=lax", "path=/"} <= flags(header), header
            assert "domain" not in header.lower()

    def test_cookie_without_host_prefix_is_ignored(self, world: World) -> None:
        """Another host of the domain can plant one; it cannot plant a `__Host-` one."""
        browser = signed_in(world, role=Role.TENANT_ADMIN)
        kept = browser.client.get_cookie("__Host-restante-session", domain="inbox.example.com")
        assert kept is not None
        other = Browser(world)
        other.client.set_cookie("restante-session", kept.value, domain="inbox.example.com")
        assert other.get("/account").status_code == 303


def test_signing_out_ends_the_session_on_the_server(world: World) -> None:
    browser = signed_in(world)
    kept = str(browser.cookie())
    assert browser.post("/sign-out", {"csrf": browser.token()}).status_code == 303
    assert browser.cookie() is None
    assert not is_cookie_valid(browser, kept)
    assert actions(world)[-1] == ("session.end", "done")


def test_one_or_all_other_sessions_can_be_ended(world: World) -> None:
    who = make_member(world)
    here, there, elsewhere, nowhere = (signed_in(world, who) for _ in range(4))
    stranger = signed_in(world, email="b@example.com")
    listed = world.state.database.run(lambda s: list_sessions(s, who.id))
    assert len(listed) == 4
    here.get("/account")
    rows = here.page.one("tbody").all("tr")
    assert len(rows) == 4
    assert ["This browser" in row.text for row in rows] == [True, False, False, False]
    ends = [form.attributes["action"] for form in here.page.one("tbody").all("form")]
    assert all(session.public_id in " ".join(ends) for session in listed[:3])
    assert here.send(ends[0]).headers["Location"] == "/account"
    assert [is_cookie_valid(here, str(b.cookie())) for b in (here, there, elsewhere, nowhere)] == [
        True,
        True,
        True,
        False,
    ]
    own = {"csrf": stranger.token()}
    assert stranger.post(ends[1], own).status_code == 404, "another member's session"
    assert stranger.post("/account/sessions/ses_nonsense/revoke", own).status_code == 404
    here.get("/account")
    assert "End 2 other sessions" in here.page.buttons()
    here.send("/account/sessions/revoke-others")
    assert [is_cookie_valid(here, str(b.cookie())) for b in (here, there, elsewhere)] == [
        True,
        False,
        False,
    ]
    assert is_cookie_valid(stranger, str(stranger.cookie()))
    actual = [(entry.actor_id, entry.reason) for entry in audit_entries(world)[-3:]]
    assert actual == [(who.public_id, who.email)] * 3
    assert actions(world)[-3:] == [("session.revoke", "done")] * 3
    here.get("/account")
    assert here.page.buttons() == ["Sign out", "Sign in on another device", "Save URL"]


def test_session_list_shows_browser_address_and_times(world: World) -> None:
    who = make_member(world, role=Role.TENANT_ADMIN)
    browser = Browser(world, address="2001:db8::7")
    browser.client.environ_base["HTTP_USER_AGENT"] = "Phone/1 (Tunnel)"
    browser.signs_in(who)
    browser.get("/account")
    cells = [cell.text for cell in browser.page.one("tbody") if cell.tag in ("th", "td")]
    assert cells[:2] == ["Phone/1 (Tunnel)", "2001:db8::7"]
    assert [time.attributes["datetime"][-1] for time in browser.page.all("time")] == ["Z", "Z"]


def test_sessions_have_idle_and_absolute_timeouts(world: World) -> None:
    browser = signed_in(world)
    for _ in range(36):
        world.pass_time(19 * 60)
        assert browser.get("/account").status_code == 200
    world.pass_time(1_900)
    assert browser.get("/account").headers["Location"] == "/sign-in?next=/account"
    idle = signed_in(world, email="b@example.com")
    world.pass_time(30 * 60 + 1)
    assert idle.get("/account").status_code == 303
    long = signed_in(world, email="c@example.com")
    for _ in range(37):
        world.pass_time(19.4 * 60)
        assert long.get("/account").status_code == 200
    world.pass_time(3 * 60)
    assert long.get("/account").status_code == 303, "the absolute timeout is 12 hours"


def test_htmx_request_without_session_redirects_the_page(world: World) -> None:
    browser = signed_in(world, role=Role.TENANT_ADMIN)
    kept = str(browser.cookie())
    browser.post("/sign-out", {"csrf": browser.token()})
    browser.client.set_cookie(SESSION, kept, domain="127.0.0.1")
    for path in ("/account", "/device"):
        response = browser.get(path, headers={"HX-Request": "true"})
        assert (response.status_code, response.data) == (401, b"")
        assert response.headers["HX-Redirect"] == "/sign-in"
        assert "Location" not in response.headers


def test_history_restore_requires_a_session(world: World) -> None:
    restoring = {"HX-History-Restore-Request": "true", "HX-Request": "true"}
    response = Browser(world).get("/account", headers=restoring)
    assert (response.status_code, response.headers["Location"]) == (303, "/sign-in?next=/account")
    page = signed_in(world).get("/account", headers=restoring)
    assert page.text.startswith("<!doctype html>")


def test_pages_are_not_cached_after_sign_out(world: World) -> None:
    """With `no-store`, the Back button has to request the page again."""
    browser = signed_in(world, role=Role.TENANT_ADMIN)
    for path in ("/account", "/device"):
        assert browser.get(path).headers["Cache-Control"] == "no-store"
    browser.post("/sign-out", {"csrf": browser.token()})
    assert browser.answer.headers["Cache-Control"] == "no-store"
    assert browser.get("/account").status_code == 303
    assert "ops@example.com" not in browser.answer.text


@pytest.mark.parametrize("value", ["", "x", "rsts_", "é", "a" * 5000, "rsts_\x00", '"quoted"'])
def test_malformed_session_cookie_redirects_to_sign_in(world: World, value: str) -> None:
    browser = Browser(world)
    response = browser.get("/account", headers={"Cookie": f"{SESSION}={value}"})
    assert (response.status_code, response.headers["Location"]) == (303, "/sign-in?next=/account")


def test_form_sent_after_sign_out_says_so(world: World, alice: Caller) -> None:
    browser = signed_in(world, role=Role.TENANT_ADMIN)
    browser.get(f"/inboxes/{alice.id}")
    form = {"csrf": browser.token()}
    browser.post("/sign-out", form)
    response = browser.post(f"/inboxes/{alice.id}/pause", form)
    assert response.status_code == 403
    assert "You are signed out" in browser.page.text
    (again,) = [item for item in browser.page.all("a") if item.text == "Sign in"]
    assert again.attributes["href"].startswith("/sign-in")
    assert alice.get("A/inbox/stats").status_code == 200
    foreign = browser.post(
        f"/inboxes/{alice.id}/pause", form, headers={"Origin": "https://evil.example"}
    )
    assert foreign.status_code == 403
    assert "You are signed out" not in browser.page.text


@pytest.mark.parametrize("origin", ["http://localhost", "https://inbox.example.com"])
def test_servers_on_one_host_name_share_no_cookie(origin: str, tmp_path: Path) -> None:
    """A browser keeps one set of cookies for all ports of a host."""
    names = []
    for port in ("", ":8000", ":8001"):
        url = f"sqlite:///{tmp_path}/restante{len(names)}.db"
        copy_sqlite_template(url)
        with open_world(url, {"public_url": origin + port}) as world:
            browser = Browser(world)
            headers = browser.get("/sign-in?next=/device").headers.getlist("Set-Cookie")
            headers += browser.signs_in(make_member(world)).headers.getlist("Set-Cookie")
            theme = browser.post("/theme", {"csrf": browser.token(), "theme": "dark"})
            headers.append(theme.headers["Set-Cookie"])
            with world.app.app_context():
                flash = FlashSessionInterface().get_cookie_name(world.app)
        names.append({flash, *(header.partition("=")[0] for header in headers)})
    assert len(set.union(*names)) == sum(map(len, names))
