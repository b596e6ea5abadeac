"""Test managing projects, services and tenant settings in the console."""

from __future__ import annotations

import pytest

from restante.members.accounts import deactivate_member
from restante.models.members import Role
from tests.blueprints.console.support.browser import (
    Browser,
    actions,
    audit_entries,
    make_member,
    signed_in,
)
from tests.blueprints.console.support.html_checks import check_markup, check_style_size
from tests.blueprints.console.support.pages import row_headings
from tests.support.world import Caller, World, unknown_id, verbs


@pytest.fixture
def admin(world: World) -> Browser:
    return signed_in(world, role=Role.TENANT_ADMIN, email="boss@example.com")


def test_project_is_created_and_configured(world: World, admin: Browser) -> None:
    admin.get("/projects")
    assert row_headings(admin) == ["main", "other"]
    response = admin.send("/projects", slug="third")
    assert (response.status_code, response.headers["Location"]) == (303, "/projects/third")
    admin.get("/projects/main")
    form = {"keep_payload_seconds": "90", "keep_payload_seconds_unit": "min"}
    response = admin.send("/projects/main", on_quarantine="hold", max_hops="7", **form)
    assert response.status_code == 303
    assert actions(world)[-1] == ("project.update", "done")
    admin.get(response.headers["Location"])
    assert "Settings saved." in admin.page.text
    now = admin.page.form("/projects/main")
    assert (now["on_quarantine"], now["keep_payload_seconds"]) == ("hold", "90")
    assert now["max_hops"] == "7"
    world.tenant("rival", "theirs")
    admin.get("/projects")
    assert row_headings(admin) == ["main", "other", "third"]


def test_retry_defaults_apply_at_once_and_can_be_cleared(admin: Browser, alice: Caller) -> None:
    path = "/projects/main"
    for attempts, base, maximum in (("2", "0.5", "60"), ("", "", "")):
        typed = {"max_attempts": attempts, "backoff": base, "backoff_max": maximum}
        admin.get(path)
        admin.send(path, **typed)
        admin.follow()
        assert typed.items() <= admin.page.form(path).items()
        alice.publish(alice)
        assert alice.claim()[0]["max_attempts"] == int(attempts or 5)
    assert admin.send(path, backoff="9", backoff_max="1").status_code == 422
    assert "A delay is 9, but must be" in admin.page.text


def test_invalid_project_input_returns_422(world: World, admin: Browser) -> None:
    before = len(audit_entries(world))
    admin.get("/projects")
    for slug, expected in (("main", "already"), ("with space", "letters, digits"), ("", "letters")):
        assert admin.post("/projects", {"csrf": admin.token(), "slug": slug}).status_code == 422
        assert expected in admin.page.one("p", id="error-slug").text
    admin.get("/projects/main")
    good = admin.page.form("/projects/main")
    for field, typed in (
        ("on_quarantine", "never"),
        ("max_hops", "0"),
        ("max_hops", ""),
        ("max_attempts", "101"),
        ("backoff", "5"),
        ("keep_payload_seconds", "-1"),
        ("keep_payload_seconds", "99999999"),
    ):
        response = admin.post(
            "/projects/main", {**good, "keep_payload_seconds_unit": "d", field: typed}
        )
        assert response.status_code == 422, field
        assert admin.page.one("p", id=f"error-{field}").text, field
    unknown_unit = {**good, "keep_payload_seconds": "2", "keep_payload_seconds_unit": "weeks"}
    assert admin.post("/projects/main", unknown_unit).status_code == 422
    assert len(audit_entries(world)) == before


def test_service_is_created_and_its_secret_shown_once(world: World, admin: Browser) -> None:
    admin.get("/services")
    assert "No services yet" in admin.page.text
    admin.get("/services/new")
    form = {**admin.page.form("/services/new"), "name": "ci"}
    response = admin.post(
        "/services/new",
        {**form, "grant": ["tenant:events:publish", "agent:main:read"]},
        follow_redirects=True,
    )
    assert response.status_code == 200
    assert response.headers["Cache-Control"] == "no-store"
    service_id = admin.page.one("p", id="client-id").text
    caller = Caller(world.client, service_id, admin.page.one("p", id="client-secret").text)
    caller = world.narrowed(caller, ["tenant:events:publish", "agent:main:read"])
    admin.get("/services")
    assert row_headings(admin) == ["ci"]
    admin.get(f"/services/{service_id}")
    assert "Publish events to any agent" in admin.page.text
    assert caller.secret not in admin.answer.text
    # A service has at most two secrets. The old one is valid until it is revoked.
    response = admin.submit(f"/services/{service_id}/credentials")
    second = admin.page.one("p", id="client-secret").text
    assert second != caller.secret
    full = admin.post(f"/services/{service_id}/credentials", admin.last_form | {"form_key": "new"})
    assert full.status_code == 409
    assert "Revoke one first" in admin.page.text
    revokes = [f.attributes.get("action", "") for f in admin.page.all("form")]
    first = next(path for path in revokes if path.endswith("/revoke"))
    assert admin.send(first).status_code == 303
    assert actions(world)[-1] == ("credential.revoke", "done")
    assert caller.get(f"events/{unknown_id('evt')}").status_code == 401


def test_a_service_is_disabled_enabled_and_removed(
    world: World, admin: Browser, ci: Caller
) -> None:
    path = f"/services/{ci.id}"
    for act, action, expected in (
        ("disable", "service.disable", "This service is disabled."),
        ("enable", "service.enable", "Disable service"),
        ("disable", "service.disable", "This service is disabled."),
        ("remove", "service.remove", "This service was permanently removed."),
    ):
        admin.get(path)
        assert admin.send(f"{path}/{act}").headers["Location"] == path
        assert actions(world)[-1] == (action, "done")
        admin.get(path)
        assert expected in admin.page.text, act
    assert "Enable" not in admin.page.buttons()
    assert admin.get("/services?state=removed").status_code == 200
    assert row_headings(admin) == ["ci"]


def test_invalid_service_input_returns_422(world: World, admin: Browser, ci: Caller) -> None:
    before = len(audit_entries(world))
    form = {"csrf": admin.token(), "name": "new", "grant": "tenant:audit:read"}
    for changed, field in (
        ({"name": "ci"}, "name"),
        ({"name": ""}, "name"),
        ({"grant": ""}, "scopes"),
        ({"grant": "agent:nowhere:read"}, "scopes"),
        ({"grant": "tenant:everything"}, "scopes"),
    ):
        response = admin.post("/services/new", {**form, **changed})
        assert response.status_code == 422, changed
        assert admin.page.one("p", id=f"error-{field}").text
    assert len(audit_entries(world)) == before


def test_settings_are_validated_and_saved(world: World, admin: Browser) -> None:
    admin.get("/settings")
    form = {
        **admin.page.form("/settings"),
        "require_signatures": "yes",
        "max_pending": "50,000",
        "allowed_origins": "https://b.example.com\r\nhttps://a.example.com",
        "redacted_paths": "/lines/*/price\r\n\r\n /customer/iban",
    }
    assert admin.post("/settings", form).headers["Location"] == "/settings"
    entry = audit_entries(world)[-1]
    assert entry.action == "tenant.update"
    assert "require_signatures true" in entry.reason
    admin.get("/settings")
    now = admin.page.form("/settings")
    assert now["max_pending"] == "50000"
    assert now["allowed_origins"] == "https://a.example.com\nhttps://b.example.com"
    assert now["redacted_paths"] == "/customer/iban\n/lines/*/price"
    box = admin.page.one("input", name="require_signatures")
    assert "checked" in box.attributes
    assert "30 days" in admin.page.text
    for field, typed in (
        ("max_pending", "0"),
        ("max_pending", "x"),
        ("allowed_origins", "*"),
        ("redacted_paths", "x"),
    ):
        wrong = {**now, "require_signatures": "yes", field: typed}
        assert admin.post("/settings", wrong).status_code == 422
        assert admin.page.one("p", id=f"error-{field}").text
        assert "checked" in admin.page.one("input", name="require_signatures").attributes
    assert audit_entries(world)[-1] == entry


def test_admin_pages_pass_markup_and_size_checks(world: World, admin: Browser, ci: Caller) -> None:
    staff = make_member(world)
    world.state.database.run(lambda s: deactivate_member(s, staff.tenant_id, staff.id))
    invited = make_member(world, email="new@example.com")
    for path in (
        "/projects/main",
        "/services/new",
        f"/services/{ci.id}",
        "/members",
        "/members/invite",
        f"/members/{staff.public_id}",
        f"/members/{invited.public_id}",
        "/settings",
    ):
        assert admin.get(path).status_code == 200
        check_markup(admin.page)
        check_style_size(admin.page)


def test_member_has_read_only_access(world: World, ci: Caller) -> None:
    browser = signed_in(world)
    for path in ("/projects", "/projects/main", "/services", f"/services/{ci.id}"):
        assert browser.get(path).status_code == 200, path
        actions_there = {item.attributes.get("action", "") for item in browser.page.all("form")}
        assert actions_there <= {"", "/search", "/theme", "/sign-out", "/services"}, path
        assert not browser.page.all("a", href="/services/new")
    assert browser.page.all("a", href="/projects")
    assert not browser.page.all("a", href="/settings")
    assert not browser.page.all("a", href="/members")
    for path in ("/settings", "/members", "/services/new", "/members/invite"):
        assert browser.get(path).status_code == 403, path


def test_sensitive_actions_redirect_to_reauthentication(world: World, ci: Caller) -> None:
    browser = signed_in(world, role=Role.TENANT_ADMIN)
    token = browser.token()
    world.pass_time(601)
    before = len(audit_entries(world))
    for method, path in (
        ("GET", "/services/new"),
        ("GET", "/members/invite"),
        ("POST", f"/services/{ci.id}/credentials"),
        ("POST", f"/members/{unknown_id('opr')}/enable"),
    ):
        response = browser.ask(method, path, data={"csrf": token})
        assert response.headers["Location"].startswith("/sign-in/again"), path
    assert browser.get("/services/new").headers["Location"] == "/sign-in/again?next=/services/new"
    # A background refresh must not redirect a user who is typing.
    live = {"HX-Trigger": "poll", "HX-Request": "true"}
    response = browser.get("/services/new", headers=live)
    assert (response.status_code, response.headers.get("HX-Redirect")) == (204, None)
    assert len(audit_entries(world)) == before


def test_services_of_other_tenants_return_404(world: World) -> None:
    world.tenant("rival", "theirs")
    theirs = world.service("rival", "ci", ["tenant:events:publish"])
    agent = world.agent("acme", "mine", verbs("main"))
    browser = signed_in(world, role=Role.TENANT_ADMIN)
    form = {"csrf": browser.token()}
    for named in (theirs.id, unknown_id("svc"), agent.id, "x"):
        for method, path in (
            ("GET", ""),
            ("POST", "/disable"),
            ("POST", "/remove"),
            ("POST", "/credentials"),
            ("POST", f"/credentials/{unknown_id('key')}/revoke"),
        ):
            response = browser.ask(method, f"/services/{named}{path}", data=form)
            assert (response.status_code, browser.heading) == (404, "Page not found")
    assert browser.get("/projects/theirs").status_code == 404
    assert browser.post("/projects/theirs", form).status_code == 404


@pytest.mark.parametrize("value", ["0", "100001", "3000000000"])
def test_error_for_max_pending_names_the_limit_of_the_hint(
    world: World, alice: Caller, value: str
) -> None:
    browser = signed_in(world, role=Role.TENANT_ADMIN, email="limits@example.com")
    for path in ("/settings", f"/inboxes/{alice.id}/settings"):
        browser.get(path)
        assert browser.send(path, max_pending=value).status_code == 422
        assert "between 1 and 100,000" in browser.page.one("p", id="error-max_pending").text


def test_project_cannot_differ_from_another_only_in_case(world: World) -> None:
    browser = signed_in(world, role=Role.TENANT_ADMIN, email="projects@example.com")
    browser.get("/projects")
    assert browser.send("/projects", slug="Main").status_code == 422
    assert "the project 'main' already exists" in browser.page.text
