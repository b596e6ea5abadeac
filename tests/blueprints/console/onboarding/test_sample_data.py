"""Test the demo's sample data."""

from __future__ import annotations

from pathlib import Path

import pytest

from restante.accounts.tenants import get_tenant
from restante.models.members import Role
from restante_server.cli.demo import make_demo
from tests.blueprints.console.support.browser import Browser, signed_in
from tests.blueprints.support.world import World

pytestmark = pytest.mark.quick

ACTION = "/overview/sample-data"


def open_overview(world: World, tenant: str) -> Browser:
    browser = signed_in(world, tenant=tenant, role=Role.TENANT_ADMIN)
    browser.address = "127.0.0.1"
    browser.get("/overview")
    return browser


@pytest.fixture(autouse=True)
def demo(world: World, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setitem(world.app.config, "LOCAL_DEMO", value=True)
    make_demo(world.state.database, tmp_path, "")
    world.tenants["demo"] = world.state.database.run(lambda s: get_tenant(s, "demo")).id


def test_sample_data_is_loaded_once(world: World) -> None:
    browser = open_overview(world, "demo")
    form = browser.page.form(ACTION)
    assert [browser.post(ACTION, form).status_code for _ in range(2)] == [303, 303]
    assert ACTION not in browser.get("/overview").text
    for path, texts in {
        "/inboxes": [f"Waiting for {end}" for end in ("a retry", "an answer", "access", "its")],
        "/overview?needs=all": (
            "Quarantined 10 3 causes",
            "3 scheduled",
            "sample-mailer is paused",
        ),
        "/callbacks": ("shipping.example", "crm.example"),
        "/questions": ("Post this review?", "Review change 101"),
    }.items():
        browser.get(path)
        assert [text for text in texts if text not in browser.page.text] == []


@pytest.mark.parametrize(("tenant", "is_demo"), [("acme", True), ("demo", False)])
def test_only_the_demo_gets_sample_data(world: World, tenant: str, *, is_demo: bool) -> None:
    world.app.config["LOCAL_DEMO"] = is_demo
    browser = open_overview(world, tenant)
    assert ACTION not in browser.answer.text
    browser.post(ACTION, {"csrf": browser.token()})
    assert "sample-" not in browser.get("/inboxes").text
