"""Test the pages that create, show, edit and delete sources."""

from __future__ import annotations

import pytest

from restante.dismissals import ALERT_LIFETIME
from restante.models.members import Role
from restante.models.sources import Scheme
from tests.blueprints.console.support.browser import Browser, make_member, reauthenticate, signed_in
from tests.blueprints.console.support.escaping import skeleton
from tests.blueprints.console.support.pages import alert_titles
from tests.blueprints.console.support.publishing import deliver, make_source
from tests.support.world import Caller, World, verbs

NEW = "/sources/new"
FIELDS = {"name": "hub", "project": "main", "recipients": "alice"}


def read_counts(browser: Browser) -> dict[str, str]:
    rows = browser.page.one("div", id="deliveries").all("li")
    counts = {row.attributes["id"]: row.one("b", **{"class": "number"}).text for row in rows}
    return {outcome: text for outcome, text in counts.items() if text.isdigit()}


@pytest.mark.usefixtures("alice")
def test_github_source_is_created_with_a_secret_that_is_shown_once(
    world: World, admin: Browser
) -> None:
    admin.get(NEW)
    location = admin.send(NEW, scheme="github", **FIELDS).headers["Location"]
    admin.follow()
    secret = admin.page.one("p", id="generated-secret").text
    source_id = admin.page.one("p", id="url").text.rpartition("/")[2]
    assert deliver(world, source_id, secret=secret).status_code == 200
    assert secret not in location + admin.get(location).text


@pytest.mark.usefixtures("alice")
@pytest.mark.parametrize(
    ("scheme", "secret_step"),
    [("slack", 0), ("stripe", 1), ("linear", 1), ("standard_webhooks", 1)],
)
def test_new_source_shows_its_url_and_asks_for_the_secret_at_the_providers_step(
    world: World, admin: Browser, scheme: str, secret_step: int
) -> None:
    admin.get(NEW)
    path = admin.send(NEW, scheme=scheme, **FIELDS).headers["Location"]
    admin.follow()
    assert admin.heading == "hub needs a secret"
    url = path.replace("/sources/", f"{world.state.settings.public_url}/in/")
    assert admin.page.one("code", id="url").text == url
    steps = admin.page.one("ol", **{"class": "setup"}).all("li")
    assert steps[secret_step].one("a").attributes["href"] == f"{path}/secret"


@pytest.mark.usefixtures("alice")
@pytest.mark.parametrize(
    ("field", "text", "message"),
    [
        ("name", "a\0", "The name must be 1 to 190"),
        ("scheme", "nobody", "Choose a provider"),
        ("project", "nowhere", "not a project in this tenant"),
        ("recipients", "alice\nnobody", "'nobody' cannot receive events in this project"),
        ("recipients", "", "must name 1 to 100 agents"),
        ("title_from", "/title", "cannot be set for github"),
        ("types", "a*b", "must be one event type"),
        ("ordering_key_pointer", "repository", "must be a JSON Pointer"),
    ],
)
def test_invalid_field_is_explained_and_the_input_is_kept(
    admin: Browser, field: str, text: str, message: str
) -> None:
    admin.get(NEW)
    assert admin.send(NEW, **{"scheme": "github", **FIELDS, field: text}).status_code == 422
    assert message in admin.page.one("p", id=f"error-{field}").text
    assert admin.page.form(NEW)["recipients"] == (text if field == "recipients" else "alice")
    assert "No sources yet" in admin.get("/sources").text


def test_settings_forms_survive_reauthentication(world: World, alice: Caller) -> None:
    who = make_member(world, role=Role.TENANT_ADMIN)
    browser = signed_in(world, who)
    edit = f"/sources/{make_source(world, alice, name='old')}/edit"
    for path, fields in ((NEW, FIELDS | {"scheme": "github"}), (edit, FIELDS)):
        browser.get(path)
        world.pass_time(601)
        browser.send(path, **{**fields, "name": path, "types": "push\r\nissues"})
        reauthenticate(browser, who)
        browser.get(browser.answer.headers["Location"].partition("/secret")[0])
        assert browser.heading.startswith(path)
        assert "push issues" in browser.page.one("section", id="settings").text


def test_deliveries_are_counted_by_outcome_with_a_remedy(
    world: World, alice: Caller, admin: Browser
) -> None:
    source_id = make_source(world, alice, types=["push"])
    for _ in range(3):
        deliver(world, source_id)
    deliver(world, source_id, b'{"n": 1}', event="star")
    admin.get(f"/sources/{source_id}")
    assert admin.heading == "hub active"
    deliver(world, source_id, secret="forged")
    deliver(world, source_id, b"[]")
    deliver(world, source_id, b" " * (8 * 1024 * 1024 + 1))
    assert admin.get(f"/sources/{source_id}").status_code == 200
    assert read_counts(admin) == {
        "accepted": "2",
        "duplicate": "2",
        "ignored": "1",
        "bad_signature": "1",
        "too_large": "1",
    }
    assert "github.push" in admin.page.one("li", id="accepted").text
    assert "GitHub does not retry" in admin.page.text
    admin.get("/sources")
    assert "hub recent refusals GitHub main 2 2" in admin.page.one("tbody").text


def test_refusal_is_an_alert_for_a_day_in_its_own_tenant(world: World, alice: Caller) -> None:
    first, second, healthy = (make_source(world, alice, name=name) for name in "abc")
    world.tenant("other", "main")
    foreign = make_source(world, world.agent("other", "olga", verbs("main")), "other")
    who = make_member(world)
    deliver(world, healthy, b'{"n": 1}')
    alice.claim()
    deliver(world, foreign, secret="forged")

    def list_alerts() -> list[str]:
        browser = signed_in(world, who)
        browser.get("/overview")
        return [title for title in alert_titles(browser) if "refused" in title]

    assert list_alerts() == []
    deliver(world, first, secret="forged")
    world.pass_time(ALERT_LIFETIME.total_seconds() / 2)
    deliver(world, second, secret="forged")
    assert list_alerts() == ["2 sources refused deliveries"]
    world.pass_time(ALERT_LIFETIME.total_seconds() / 2 + 1)
    assert list_alerts() == ["Source “b” refused deliveries"]


def test_edit_keeps_other_changes_and_reports_conflicts(
    world: World, alice: Caller, bob: Caller, admin: Browser
) -> None:
    path = f"/sources/{make_source(world, alice, types=['push'])}/edit"
    admin.get(path)
    stale = {**admin.page.form(path), "project": "main", "form_key": ""}  # As in several tabs.
    assert admin.post(path, {**stale, "recipients": "bob"}).status_code == 303
    assert admin.post(path, {**stale, "name": "renamed"}).status_code == 303
    admin.follow()
    assert (admin.heading.split()[0], "Recipients bob" in admin.page.text) == ("renamed", True)
    assert admin.post(path, {**stale, "recipients": "alice\nbob"}).status_code == 409
    assert "It is now: bob" in admin.page.one("p", id="error-recipients").text
    assert admin.send(path, project="main").status_code == 303
    assert bob.id in admin.follow().text


def test_recipient_without_access_is_marked(
    world: World, alice: Caller, bob: Caller, admin: Browser
) -> None:
    source_id = make_source(world, alice, recipients=[alice.id, bob.id])
    admin_service = world.service("acme", "boss", ["tenant:grants:write"])
    assert (
        admin_service.call("PUT", f"admin/agents/{bob.id}/grants", json={"grants": []}).status_code
        == 200
    )
    admin.get(f"/sources/{source_id}")
    rows = admin.page.one("ul", **{"class": "recipients"}).all("li")
    assert [row.text for row in rows] == ["alice", "bob gets no events: no access to the project"]


def test_event_links_to_its_source_until_the_source_is_deleted(
    world: World, alice: Caller, admin: Browser
) -> None:
    source_id = make_source(world, alice)
    path, event = f"/sources/{source_id}", deliver(world, source_id).json["event_ids"][0]
    assert admin.get(f"/search?q={source_id}").headers["Location"] == path
    admin.get(f"/events/{event}")
    assert admin.page.one("a", href=path).text == "source"
    admin.get(f"{path}/delete")
    assert admin.send(f"{path}/delete").headers["Location"] == "/sources"
    assert deliver(world, source_id).status_code == 404
    admin.get(f"/events/{event}")
    assert "hub (source)" in admin.page.text
    assert not admin.page.all("a", href=path)


def test_operator_sees_sources_without_actions(world: World, alice: Caller) -> None:
    source_id = make_source(world, alice, scheme=Scheme.STRIPE, secret=None)
    browser = signed_in(world)
    for path in ("/sources", f"/sources/{source_id}"):
        assert browser.get(path).status_code == 200
        links = {link.attributes["href"] for link in browser.page.one("main").all("a")}
        assert {link for link in links if link.startswith("/sources/")} <= {f"/sources/{source_id}"}
    assert "Ask a tenant admin to set the secret" in browser.page.text


def test_names_and_event_types_are_escaped(world: World, alice: Caller, admin: Browser) -> None:
    skeletons = []
    for text in ("harmless", '"><img src=x onerror=alert(1)></textarea>'):
        source_id = make_source(
            world, alice, name=text, types=[text], ordering_key_pointer=f"/{text}"
        )
        deliver(world, source_id, event=text)
        for page in ("", "/edit", "/secret", "/delete"):
            admin.get(f"/sources/{source_id}{page}")
            assert text in admin.heading
            skeletons.append(skeleton(admin.page))
    assert skeletons[:4] == skeletons[4:]


@pytest.mark.usefixtures("alice", "bob")
def test_lists_accept_commas_and_keep_a_name_that_has_one(world: World, admin: Browser) -> None:
    world.agent("acme", "Doe, Jo", verbs("main"))
    admin.get(NEW)
    lists = {"recipients": "alice, bob,\nDoe, Jo", "types": "push, issues"}
    admin.send(NEW, scheme="stripe", **FIELDS | lists)
    admin.follow()
    assert "Recipients alice bob Doe, Jo Event types push issues" in admin.page.text


def test_filter_that_has_matched_nothing_since_its_change_is_reported(
    world: World, alice: Caller, admin: Browser
) -> None:
    source_id = make_source(world, alice)
    path = f"/sources/{source_id}"

    def is_reported_after(event: str) -> bool:
        deliver(world, source_id, f'{{"event": "{event}"}}'.encode(), event=event)
        admin.get(path)
        return "accepted none" in admin.page.text

    assert not is_reported_after("push")
    world.pass_time(1)
    assert "dropped for good" in admin.get(f"{path}/edit").text
    admin.send(f"{path}/edit", project="main", types="isues, star")
    assert not is_reported_after("ping")
    assert is_reported_after("issues")
    assert admin.heading == "hub filter has matched nothing"
    assert "github.issues" in admin.page.one("p", id="filter-warning").text
    assert not is_reported_after("star")


def test_slack_apps_own_messages_can_be_turned_on(
    world: World, alice: Caller, admin: Browser
) -> None:
    path = f"/sources/{make_source(world, alice, scheme=Scheme.SLACK)}"
    admin.get(path)
    assert "Own messages Ignored" in admin.page.text
    admin.get(f"{path}/edit")
    admin.send(f"{path}/edit", include_own_messages="yes")
    admin.follow()
    assert "Own messages Published" in admin.page.text


@pytest.mark.usefixtures("alice")
def test_checkbox_sets_the_superseding_types_and_an_edit_clears_them(admin: Browser) -> None:
    admin.get(NEW)
    location = admin.send(NEW, scheme="github", newest_push_only="yes", **FIELDS).headers[
        "Location"
    ]
    path = location.partition("/secret")[0]
    assert "pull_request.synchronize" in admin.get(path).text
    admin.get(f"{path}/edit")
    admin.send(f"{path}/edit", supersede_types="")
    assert "pull_request.synchronize" not in admin.get(path).text


@pytest.mark.usefixtures("alice")
def test_monitor_supersedes_by_default(admin: Browser) -> None:
    admin.get(NEW)
    location = admin.send(NEW, scheme="alertmanager", **FIELDS).headers["Location"]
    admin.get(location.partition("/secret")[0])
    assert "Superseding types firing" in admin.page.text
