"""Take an empty tenant to a completed event, a triaged failure and an approved webhook.

After the first sign-in link, the admin uses only the browser, and an hour passes between the steps.
"""

from __future__ import annotations

import json
import re
import shlex
import ssl
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from datetime import timedelta
from pathlib import Path

import pytest
import trustme
from playwright.sync_api import Browser, Page, expect

from restante.callbacks.secrets import compute_challenge_response
from restante.storage.transaction import Database
from restante_agent import Client
from restante_agent._internal.http import Request
from restante_agent.resources.base import Call
from tests.blueprints.support.callbacks import SECRET, http
from tests.end_to_end.acceptance.verifiers import parse_request
from tests.end_to_end.browser.navigation import expect_heading, follow, open_tab, press
from tests.end_to_end.browser.passkeys import VirtualAuthenticator, age_sessions
from tests.restante.egress.servers import TlsServer, serving
from tests.support.ports import free_port
from tests.support.processes import Process
from tests.support.serving import LiveServer

pytestmark = pytest.mark.timeout(400)
HOUR = timedelta(hours=1)
AGENT = """
from pathlib import Path

from restante_agent import Agent, Client, Reject


def handle(delivery):
    if delivery.event.type == "invoice" and not Path("fixed").exists():
        return Reject("KeyError: 'currency'")
    return {"ok": True}


Agent(Client(), handle).run()
"""


@pytest.fixture
def endpoint(tmp_path: Path) -> Iterator[TlsServer]:
    """Serve a webhook endpoint that passes challenges. Its CA certificate is in `ca.pem`."""
    authority = trustme.CA()
    authority.cert_pem.write_to_path(str(tmp_path / "ca.pem"))

    def answer(connection: ssl.SSLSocket) -> None:
        _, _, body = parse_request(server.requests[-1])
        proof = compute_challenge_response(SECRET, body.get("challenge", ""))
        connection.sendall(http(json.dumps({"challenge_response": proof}).encode()))

    with serving(authority, answer, name="localhost") as server:
        yield server


@pytest.fixture
def server(endpoint: TlsServer, tmp_path: Path) -> Iterator[LiveServer]:
    """Serve one empty tenant at a URL with a host name, which passkeys need."""
    port = free_port()
    settings = {
        "RESTANTE_PUBLIC_URL": f"http://localhost:{port}",
        "RESTANTE_EGRESS_ALLOW": f"localhost:{endpoint.port}",
        "RESTANTE_EGRESS_CA_FILE": str(tmp_path / "ca.pem"),
    }
    with LiveServer.in_folder(tmp_path, port=port, settings=settings) as served:
        served.command.text("tenant", "create", "acme")
        yield served


@pytest.fixture
def database(server: LiveServer) -> Database:
    """Return the server's database, which the test uses only to let time pass."""
    return server.database


@pytest.fixture
def page(browser: Browser) -> Iterator[Page]:
    with browser.new_context(viewport={"width": 1440, "height": 900}) as context:
        page = open_tab(context)
        VirtualAuthenticator(page)
        yield page


def return_after_an_hour(page: Page, database: Database) -> None:
    """Leave the page, come back to it after an hour, and sign in with the passkey."""
    url = page.url
    page.goto("about:blank")
    age_sessions(database, HOUR)
    page.goto(url)
    press(page, "Sign in with a passkey")
    page.wait_for_url(url)


def submit_after_an_hour(page: Page, database: Database, button: str) -> None:
    """Leave a filled form for an hour and submit it. Then sign in, and submit the saved form."""
    age_sessions(database, HOUR)
    press(page, button)
    press(page, "Sign in with a passkey")
    expect_heading(page, "Review and submit")
    press(page, button)


def create_agent(page: Page, database: Database) -> dict[str, str]:
    """Create an agent and its project, and return the variables that the Connect tab shows."""
    follow(page, "New agent")
    page.get_by_label("Name", exact=True).fill("billing")
    page.get_by_role("textbox", name="project").fill("finance")
    page.get_by_label("Callback consumer").check()
    submit_after_an_hour(page, database, "Create agent")
    exports = page.locator(".snippet:visible pre", has_text="RESTANTE_CLIENT_SECRET").inner_text()
    return dict(word.split("=", 1) for word in shlex.split(exports) if word != "export")


@contextmanager
def running_agent(variables: dict[str, str], folder: Path) -> Iterator[None]:
    environment = variables | {"HOME": str(folder)}
    process = Process(
        [sys.executable, "-c", AGENT], log=folder / "agent.log", env=environment, cwd=folder
    )
    try:
        yield
    finally:
        process.kill_group()


def send_event(page: Page, event_type: str) -> None:
    follow(page, "Agents")
    page.get_by_role("link", name="billing", exact=True).first.click()
    follow(page, "Send test event")
    page.get_by_role("textbox", name="Event type").fill(event_type)
    press(page, "Send event")


def register_callback(variables: dict[str, str], endpoint: TlsServer, folder: Path) -> None:
    """Register the endpoint as the agent, with a signed request."""
    body = {"url": f"https://localhost:{endpoint.port}/hook", "mode": "deliver", "secret": SECRET}
    request = Request(
        method="POST", path="/api/v1/agents/me/callbacks", content=json.dumps(body).encode()
    )
    credentials = (variables[f"RESTANTE_{name}"] for name in ("URL", "CLIENT_ID", "CLIENT_SECRET"))
    url, client_id, secret = credentials
    with Client(url, client_id, secret, scope="agent:finance:callback", state_dir=folder) as client:
        client.perform(Call(request, lambda response: response))


def test_admin_needs_no_server_command_after_the_first_link(
    page: Page, server: LiveServer, database: Database, endpoint: TlsServer, tmp_path: Path
) -> None:
    invite = "member invite --tenant acme --role tenant_admin --email admin@example.com"
    page.goto(server.command.json(*invite.split())["url"])
    press(page, "Sign in")
    press(page, "Create passkey")
    expect_heading(page, "Overview")

    variables = create_agent(page, database)
    with running_agent(variables, tmp_path):
        expect(page.locator("#connection h2")).to_have_text("Connected")
        follow(page, "Overview")
        expect_heading(page, "Overview")
        return_after_an_hour(page, database)
        send_event(page, "greeting")
        expect_heading(page, "completed")

        send_event(page, "invoice")
        expect_heading(page, "quarantined")
        return_after_an_hour(page, database)
        expect(page.get_by_role("main")).to_contain_text("KeyError: 'currency'")
        (tmp_path / "fixed").touch()
        event_url = page.url
        follow(page, "Redrive…")
        page.get_by_label("Reason").fill("The agent handles invoices now.")
        press(page, "Redrive 1 event")
        page.wait_for_url(re.compile(r"/jobs/|/events/"))
        page.goto(event_url)
        expect_heading(page, "completed")

    register_callback(variables, endpoint, tmp_path)
    follow(page, "Webhook callbacks")
    page.locator("main a[href^='/callbacks/cb_']").first.click()
    page.get_by_label("Reason").fill("This is our own endpoint.")
    submit_after_an_hour(page, database, "Approve callback")
    expect(page.locator("#steps")).to_contain_text("Approved")
    send_event(page, "receipt")
    expect_heading(page, "completed")
    assert b'"receipt"' in endpoint.requests[-1]
