"""Test the New agent form, on its own and from a device or consent page."""

from __future__ import annotations

import re
from typing import Any

import pytest
from sqlalchemy import func, select
from werkzeug.test import TestResponse

from restante.accounts.grants import get_grants
from restante.accounts.names import find_agent_id_by_name
from restante.accounts.projects import load_projects
from restante.models.auth import Credential
from restante.models.members import Role
from tests.blueprints.console.support.browser import (
    Browser,
    actions,
    make_member,
    reauthenticate,
    signed_in,
)
from tests.blueprints.console.support.logins import device, poll_device
from tests.blueprints.support.browser_logins import McpClient, read_redirect, register, submit
from tests.support.caps import lower_caps
from tests.support.world import Caller, World, verbs

PATH = "/inboxes/new"


def create(browser: Browser, **typed: Any) -> TestResponse:
    browser.get(PATH)
    return browser.submit(PATH, **{"name": "packer", "project": "main", **typed})


def read_grants(world: World) -> set[str] | None:
    """Return the scopes of the agent `packer`, or None if it does not exist."""
    run = world.state.database.run
    agent_id = run(lambda s: find_agent_id_by_name(s, world.tenants["acme"], "packer"))
    return None if agent_id is None else set(map(str, run(lambda s: get_grants(s, agent_id))))


def list_projects(world: World) -> list[str]:
    return sorted(world.state.database.run(lambda s: load_projects(s, world.tenants["acme"])))


def count_credentials(world: World) -> int | None:
    count = select(func.count()).select_from(Credential)
    return world.state.database.run(lambda s: s.scalar(count))


def follow_new_agent_link(browser: Browser) -> None:
    (link,) = [item for item in browser.page.all("a") if item.text == "New agent"]
    browser.get(link.attributes["href"])


def test_new_agent_in_a_new_project_gets_a_working_secret(world: World, admin: Browser) -> None:
    response = create(admin, project="", new_project="shop", capabilities="pack, ship")
    assert (response.status_code, response.headers["Cache-Control"]) == (200, "no-store")
    variables = dict(re.findall(r"export (\w+)=(\S+)", admin.page.text))
    assert variables["RESTANTE_PROJECT"] == "shop"
    agent = Caller(
        world.client, variables["RESTANTE_CLIENT_ID"], variables["RESTANTE_CLIENT_SECRET"]
    )
    scopes = verbs("shop", "read", "claim", "publish", "memory")
    assert read_grants(world) == set(scopes)
    assert world.narrowed(agent, scopes).claim() == []
    assert "pack, ship" in admin.page.text
    assert agent.secret not in admin.get(admin.page.one("div", id="poll").attributes["hx-get"]).text


def test_double_submit_creates_one_agent_and_one_secret(world: World, admin: Browser) -> None:
    admin.get(PATH)
    form = admin.page.form(PATH) | {"name": "packer", "project": "main"}
    pages = [admin.post(PATH, form, follow_redirects=True).text for _ in range(2)]
    first, second = (set(re.findall(r"rst_[\w-]+", page)) for page in pages)
    assert first == second != set()
    assert count_credentials(world) == 1


@pytest.mark.parametrize(
    ("field", "text"),
    [
        ("name", "alice"),
        ("name", "me"),
        ("name", "a\0b"),
        ("new_project", "no spaces"),
        ("preset", "unknown"),
        ("capabilities", "a&b"),
    ],
)
def test_invalid_field_is_named_and_no_project_is_left(
    world: World, admin: Browser, alice: Caller, field: str, text: str
) -> None:
    typed = {"project": "", "new_project": "shop", "capabilities": "pack", field: text}
    assert create(admin, **typed).status_code == 422
    assert admin.page.one("p", id=f"error-{field}")
    assert admin.page.form(PATH)["capabilities"] == typed["capabilities"]
    assert (read_grants(world), list_projects(world)) == (None, ["main", "other"])
    assert admin.send(PATH, name="packer", new_project="shop", preset="consumer", capabilities="")
    assert read_grants(world) == set(verbs("shop", "read", "claim", "memory"))


@pytest.mark.parametrize(("kind", "field"), [("agents", "name"), ("projects", "new_project")])
def test_cap_is_named_and_nothing_is_created(
    world: World,
    admin: Browser,
    alice: Caller,
    kind: str,
    field: str,
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    lower_caps(monkeypatch, **{kind: 1})
    assert create(admin, project="", new_project="shop").status_code == 409
    assert kind in admin.page.one("p", id=f"error-{field}").text
    assert (read_grants(world), list_projects(world)) == (None, ["main", "other"])


def test_form_survives_reauthentication(world: World) -> None:
    member = make_member(world, role=Role.TENANT_ADMIN)
    browser = signed_in(world, member)
    browser.get(PATH)
    world.pass_time(900)
    browser.send(PATH, name="packer", project="", new_project="shop", capabilities="pack")
    assert read_grants(world) is None
    reauthenticate(browser, member)
    assert browser.follow().status_code == 200
    assert read_grants(world) == set(verbs("shop", "read", "claim", "publish", "memory"))


def test_agent_created_for_a_device_can_be_approved(world: World, admin: Browser) -> None:
    login = device(world, requested_scope="agent:shop:claim agent:shop:memory")
    admin.get("/device")
    admin.send("/device", user_code=login.user_code)
    admin.send("/device/approve", same="yes", name="packer", scope="agent:shop:claim")
    assert admin.heading == "Device approved for packer"
    assert count_credentials(world) == 0
    assert read_grants(world) == set(verbs("shop", "read", "claim", "publish", "memory"))
    assert list(map(str, poll_device(world, login).scopes)) == ["agent:shop:claim"]
    assert ("device.approve", "done") in actions(world)


def test_agent_created_for_an_mcp_client_can_be_approved(world: World, admin: Browser) -> None:
    client = McpClient(admin, register(world))
    client.authorize()
    follow_new_agent_link(admin)
    admin.send(PATH, name="packer", project="main")
    admin.follow()
    assert admin.heading == "Approve this client for packer?"
    code = read_redirect(submit(admin, decision="approve"))["code"]
    assert "agent:main:claim" in client.redeem(code).json["scope"]


@pytest.mark.parametrize("url", ["https://example.com/device", "/overview"])
def test_next_url_must_be_an_approval(admin: Browser, url: str) -> None:
    assert create(admin, next=url).status_code == 200
    assert "Agent created" in admin.page.text


def test_invalid_project_and_name_are_reported_together(world: World, admin: Browser) -> None:
    assert create(admin, name="", project="", new_project="a b").status_code == 422
    assert "The name must be" in admin.page.text
    assert "The project's name must be" in admin.page.text
    assert create(admin, project="", new_project="a b").status_code == 422
    assert read_grants(world) is None


def test_connect_page_warns_if_the_agent_cannot_claim(world: World, admin: Browser) -> None:
    reader = world.agent("acme", "reader", verbs("main", "read"))
    admin.get(f"/inboxes/{reader.id}/connect")
    assert "cannot claim events in any project" in admin.page.text


def test_form_does_not_choose_among_projects(world: World, admin: Browser) -> None:
    admin.get(PATH)
    options = admin.page.one("select", name="project").all("option")
    (chosen,) = (each.attributes["value"] for each in options if "selected" in each.attributes)
    assert admin.submit(PATH, name="packer", project=chosen).status_code == 422
    assert "The project is required" in admin.page.text
    assert read_grants(world) is None
