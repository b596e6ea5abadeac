"""Test the button that starts the sample agents. The browser tests run their real program."""

from __future__ import annotations

import json
import socket
import sys
from collections.abc import Iterator
from dataclasses import replace
from pathlib import Path

import pytest

from restante.accounts.enrollment import authenticate_client
from restante.accounts.tenants import get_tenant
from restante.models.members import Role
from restante_server.cli.demo import make_demo
from restante_server.demo import sample_process
from restante_server.demo.sample_process import SampleProcess, SampleStatus
from tests.blueprints.console.support.browser import Browser, signed_in
from tests.blueprints.support.callbacks import SECRET, WebhookReceiver, call_out_to
from tests.support.waiting import wait_until
from tests.support.world import World

pytestmark = [pytest.mark.quick, pytest.mark.sqlite_only]

ACTION = "/overview/sample-data"
ECHO_PROGRAM = "print(input(), flush=True)\ninput()\n"


def open_overview(world: World, tenant: str = "demo") -> Browser:
    browser = signed_in(world, tenant=tenant, role=Role.TENANT_ADMIN)
    browser.address = "127.0.0.1"
    browser.get("/overview")
    return browser


def read_config(samples: SampleProcess) -> str:
    wait_until(lambda: samples.log_file.read_text().endswith("\n"), "the program has started")
    return samples.log_file.read_text()


@pytest.fixture(autouse=True)
def samples(
    world: World, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> Iterator[SampleProcess]:
    monkeypatch.setitem(world.app.config, "LOCAL_DEMO", value=True)
    monkeypatch.setattr(sample_process, "PROGRAM", tmp_path / "program.py")
    sample_process.PROGRAM.write_text(ECHO_PROGRAM)
    make_demo(world.state.database, tmp_path, "")
    world.tenants["demo"] = world.state.database.run(lambda s: get_tenant(s, "demo")).id
    settings = world.state.settings.model_copy(update={"instance": tmp_path})
    with socket.socket() as listener:
        process = SampleProcess(settings, listener)
        state = replace(world.state, sample_process=process)
        monkeypatch.setitem(world.app.extensions, "restante", state)
        yield process
        process.stop()


def test_second_click_starts_nothing(world: World, samples: SampleProcess) -> None:
    browser = open_overview(world)
    form = browser.page.form(ACTION)
    assert browser.post(ACTION, form).status_code == 303
    samples.log_file.unlink()
    assert browser.post(ACTION, form).status_code == 303
    assert not samples.log_file.exists()
    assert ACTION not in browser.get("/overview").text


def test_stopped_program_is_shown_and_restarts_with_its_credentials(
    world: World, samples: SampleProcess
) -> None:
    browser = open_overview(world)
    browser.send(ACTION)
    config = read_config(samples)
    samples.stop()
    browser.get("/overview")
    assert f"have stopped. Their output is in {samples.log_file}" in browser.page.text
    browser.send(ACTION)
    assert samples.status is SampleStatus.RUNNING
    assert read_config(samples) == config


def test_missing_sdk_is_explained(world: World, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setitem(sys.modules, "restante_agent", None)
    text = open_overview(world).page.text
    assert "pip install restante-agent" in text
    assert "Load sample data" not in text


def test_credentials_of_a_deleted_database_are_ignored(
    world: World, samples: SampleProcess
) -> None:
    file = samples.log_file.with_name("credentials.json")
    file.parent.mkdir()
    file.write_text(json.dumps({"agents": {"shop": {"client_id": f"agt_{'0' * 32}"}}}))
    samples.resume(world.state.database)
    assert "Load sample data" in open_overview(world).page.text


def test_existing_sample_agent_is_taken_over(world: World, samples: SampleProcess) -> None:
    database = world.state.database
    grants = [f"agent:demo:{action}" for action in ("read", "claim", "callback")]
    agent = world.agent("demo", "sample-shipping", grants)
    call_out_to(world, WebhookReceiver())
    body = {"url": "https://hooks.example.com/", "secret": SECRET, "mode": "deliver"}
    assert agent.post("A/callbacks", body).status_code == 201

    samples.resume(database)

    browser = open_overview(world)
    assert "hooks.example.com" in browser.get("/callbacks").text
    browser.get("/overview")
    browser.send(ACTION)
    secret = json.loads(read_config(samples))["agents"]["shipping"]["client_secret"]
    assert database.run(lambda s: authenticate_client(s, agent.id, secret)) is not None


@pytest.mark.parametrize(("tenant", "is_demo"), [("acme", True), ("demo", False)])
def test_only_the_demo_gets_sample_data(world: World, tenant: str, *, is_demo: bool) -> None:
    world.app.config["LOCAL_DEMO"] = is_demo
    browser = open_overview(world, tenant)
    assert ACTION not in browser.answer.text
    browser.post(ACTION, {"csrf": browser.token()})
    assert "sample-" not in browser.get("/inboxes").text
