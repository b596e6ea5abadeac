"""Create agents in the console, and run the Connect tab's snippets until an event is completed."""

from __future__ import annotations

import os
import re
import shutil
import sys
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest
from playwright.sync_api import Browser, Page, expect
from sqlalchemy import update

from restante.models.accounts import Tenant
from tests.end_to_end.browser.navigation import open_tab
from tests.end_to_end.browser.seeded_server import SeededServer, seeded_server
from tests.support.databases.per_worker import create_empty
from tests.support.paths import ROOT
from tests.support.processes import Process
from tests.support.waiting import wait_until

pytestmark = [
    pytest.mark.version_matrix(reason="repeats the first event for each kind of client"),
    pytest.mark.timeout(200),
]
JAVASCRIPT_SDK = ROOT / "sdk/js"
RunSnippets = Callable[[str], Process]


@pytest.fixture(scope="module")
def server(worker_folder: Path, worker_name: str) -> Iterator[SeededServer]:
    url = create_empty("sqlite", f"restante_{worker_name}_onboarding", worker_folder)
    with seeded_server(url, worker_folder, full=False) as server:
        yield server


@pytest.fixture
def page(browser: Browser, server: SeededServer) -> Iterator[Page]:
    context = server.context(browser, permissions=["clipboard-read", "clipboard-write"])
    yield open_tab(context)
    context.close()


@pytest.fixture
def run_snippets(page: Page, tmp_path: Path) -> Iterator[RunSnippets]:
    """Return a function that copies and runs one client's snippets, with the SDKs installed."""
    (tmp_path / "node_modules").mkdir()
    (tmp_path / "node_modules/restante-agent").symlink_to(JAVASCRIPT_SDK)
    path = os.pathsep.join([str(Path(sys.executable).parent), os.environ["PATH"]])
    processes: list[Process] = []

    def run(client: str) -> Process:
        page.get_by_role("radio", name=client, exact=True).check()
        commands = []
        for snippet in page.locator(".snippet:visible").all():
            snippet.get_by_role("button", name="Copy").click()
            expect(snippet.get_by_role("button")).to_have_text("Copied")
            code = page.evaluate("navigator.clipboard.readText()")
            kind = snippet.locator("pre").get_attribute("data-kind")
            if kind == "shell":
                commands.append(code)
            elif kind != "install":
                (tmp_path / str(kind)).write_text(code)
        env = {"HOME": str(tmp_path), "PATH": path}
        script = ["bash", "-ec", "\n".join(commands)]
        processes.append(Process(script, log=tmp_path / "agent.log", env=env, cwd=tmp_path))
        return processes[-1]

    yield run
    for process in processes:
        process.kill_group()


def create_agent(server: SeededServer, page: Page, name: str, *, signed: bool = True) -> None:
    policy = update(Tenant).values(require_signatures=signed)
    server.run(lambda session: session.execute(policy))
    page.goto("/inboxes")
    page.get_by_role("link", name="New agent").first.click()
    page.get_by_label("Name", exact=True).fill(name)
    page.locator("#project").select_option("billing")
    page.get_by_role("button", name="Create agent").click()
    expect(page.locator("#connection h2")).to_have_text("Waiting for first connection…")


def complete_test_event(page: Page) -> None:
    with page.context.expect_page() as opened:
        page.locator("#connection").get_by_role("link", name="Send test event").click()
    opened.value.get_by_role("button", name="Send event").click()
    expect(opened.value.get_by_role("heading", level=1)).to_contain_text(
        "completed", ignore_case=True
    )


@pytest.mark.parametrize(
    ("client", "signed", "programs"),
    [
        ("CLI", True, ()),
        ("Python", True, ()),
        ("JavaScript", True, ("node",)),
        ("curl", True, ("curl", "jq", "openssl")),
        ("curl", False, ("curl", "jq")),
    ],
)
def test_snippets_complete_a_test_event(
    server: SeededServer,
    page: Page,
    run_snippets: RunSnippets,
    *,
    client: str,
    signed: bool,
    programs: tuple[str, ...],
) -> None:
    if not all(map(shutil.which, programs)) and not os.environ.get("CI"):
        pytest.skip(f"The snippets need {', '.join(programs)}.")
    create_agent(server, page, f"{client}-{signed}", signed=signed)
    run_snippets(client)
    presence = "Last seen" if client == "curl" else "Connected"  # The curl snippet opens no stream.
    expect(page.locator("#connection h2")).to_contain_text(presence)
    expect(page.locator(".guides")).to_contain_text("RESTANTE_CLIENT_SECRET=rst_")
    complete_test_event(page)


def test_device_login_snippets_complete_a_test_event(
    server: SeededServer, page: Page, run_snippets: RunSnippets
) -> None:
    create_agent(server, page, "laptop")
    process = run_snippets("Device login")
    code = wait_until(lambda: re.search(r"[A-Z]{5}-[A-Z]{5}", process.tail()), "the user code")
    approval = page.context.new_page()
    approval.goto("/inboxes")
    approval.get_by_role("link", name="Approve an agent login").click()
    approval.get_by_label("Code", exact=True).fill(code[0])
    approval.get_by_role("button", name="Continue").click()
    approval.get_by_label("The device shows exactly this code").check()
    approval.get_by_role("button", name="Approve device").click()
    expect(approval.get_by_role("heading", level=1)).to_contain_text("Device approved")
    approval.close()
    expect(page.locator("#connection h2")).to_have_text("Connected")
    complete_test_event(page)
