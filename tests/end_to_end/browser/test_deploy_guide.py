"""Follow the deploy guide without Docker, through a real Caddy and its internal CA."""

from __future__ import annotations

import hmac
import json
import os
import re
import ssl
import sys
from collections.abc import Iterator
from contextlib import ExitStack
from pathlib import Path

import httpx
import pytest
from anyio.from_thread import start_blocking_portal
from mcp import Client, StdioServerParameters
from playwright.sync_api import Browser, Page

from tests.docs.pages import find_blocks
from tests.end_to_end.acceptance.proxies import SAMPLES, replaced
from tests.end_to_end.browser.navigation import expect_heading, follow, open_tab, press
from tests.end_to_end.browser.passkeys import VirtualAuthenticator
from tests.support.ports import free_port
from tests.support.processes import Process
from tests.support.programs import debian
from tests.support.programs.unavailable import skip_if_unavailable
from tests.support.waiting import wait_until

pytestmark = [
    pytest.mark.long_simulation(reason="plays a whole deployment behind Caddy"),
    pytest.mark.timeout(400),
]


class GuideHost:
    """Runs the guide's commands in an empty home folder, until `stack` closes."""

    def __init__(self, home: Path, host: str, stack: ExitStack, **variables: str) -> None:
        self.home, self.host, self.stack = home, host, stack
        path = f"{Path(sys.executable).parent}:{os.environ['PATH']}"
        self.env = {"HOME": str(home), "PATH": path, **variables}
        home.mkdir()

    def start(self, command: str) -> Process:
        command = command.replace("restante.example.com", self.host)
        log = self.home / f"{len(list(self.home.glob('*.log')))}.log"
        process = Process(["sh", "-c", f"exec env {command}"], log=log, env=self.env, cwd=self.home)
        self.stack.callback(process.kill_group)
        return process


@pytest.fixture
def stack() -> Iterator[ExitStack]:
    with ExitStack() as opened:
        yield opened


@pytest.fixture
def page(browser: Browser) -> Iterator[Page]:
    """Open a page that accepts any certificate. The other clients verify Caddy's."""
    with browser.new_context(ignore_https_errors=True) as context:
        page = open_tab(context)
        VirtualAuthenticator(page)
        yield page


def wait_for_output(process: Process, pattern: str) -> str:
    def search() -> re.Match[str] | None:
        was_running, match = process.is_running(), re.search(pattern, process.tail(200))
        assert match or was_running, process.tail()
        return match

    return wait_until(search, f"{pattern} in {process.log}", timeout_seconds=90)[0]


def start_server(server: GuideHost, commands: str) -> str:
    """Start Restante and Caddy on free ports, and return the sign-in link."""
    init, serve, proxy = commands.splitlines()
    link, port = wait_for_output(server.start(init), r"https://\S+/sign-in/\S+"), free_port()
    wait_for_output(server.start(serve.replace("&", f"--port {port}")), "is running at https:")
    # These options keep Caddy away from this machine's fixed ports and trusted certificates.
    options = f"admin off\n\tskip_install_trust\n\thttp_port {free_port()}\n\tgrace_period"
    file = server.home / "restante/deploy/proxies/Caddyfile"
    file.parent.mkdir(parents=True)
    file.write_text(replaced((SAMPLES / "Caddyfile").read_text(), ("grace_period", options)))
    proxy = proxy.replace("caddy", " ".join(skip_if_unavailable(debian.caddy)))
    wait_for_output(server.start(f"UPSTREAM=127.0.0.1:{port} {proxy}"), "certificate obtained")
    return link


def check_stream(server: GuideHost, authority: Path) -> None:
    """Run `doctor`, which opens a stream through the proxy if it has an agent's credentials."""
    create = server.start("restante agent create --name probe --grant agent:main:read --json")
    agent = json.loads(wait_for_output(create, r"\{.*\}"))
    doctor = server.start(
        f"RESTANTE_CLIENT_ID={agent['client_id']} RESTANTE_CLIENT_SECRET={agent['client_secret']} "
        f"SSL_CERT_FILE={authority} RESTANTE_TRUSTED_PROXIES=1 "
        "restante doctor --url https://restante.example.com --json"
    )
    report = json.loads(wait_for_output(doctor, r"\{.*\}"))
    assert [finding for finding in report["findings"] if finding["level"] != "note"] == []


async def complete_event_over_mcp(laptop: GuideHost) -> None:
    program = StdioServerParameters(command="restante-agent", args=["mcp"], env=laptop.env)
    async with Client(program) as client:
        claim = await client.call_tool("claim")
        lease = claim.structured_content["leases"][0]["lease"]
        assert not (await client.call_tool("ack", {"lease": lease})).is_error


def test_guide_leads_to_a_handled_webhook(page: Page, stack: ExitStack, tmp_path: Path) -> None:
    host, authority = f"localhost:{free_port()}", tmp_path / "caddy/pki/authorities/local/root.crt"
    server = GuideHost(tmp_path / "server", host, stack, XDG_DATA_HOME=str(tmp_path))
    laptop = GuideHost(tmp_path / "laptop", host, stack, RESTANTE_CA_FILE=str(authority))
    page.goto(start_server(server, *find_blocks("Start without Docker", "sh")))
    press(page, "Sign in")
    press(page, "Create passkey")
    expect_heading(page, "Overview")

    login = laptop.start(*find_blocks("Log in an agent", "sh"))
    page.goto(wait_for_output(login, r"https://\S+user_code=\S+"))
    page.get_by_label("The device shows exactly this code").check()
    press(page, "Create agent and approve device")
    assert login.popen.wait(90) == 0, login.tail()

    page.context.clear_cookies()
    page.goto(f"https://{host}/sources")
    press(page, "Sign in with a passkey")
    follow(page, "New source")
    page.get_by_label("Name", exact=True).fill("github")
    page.get_by_label("Recipients").fill("laptop")
    press(page, "Create source")
    url, secret = (page.locator(name).inner_text() for name in ("#url", "#generated-secret"))

    def deliver(event: str) -> None:
        body = f'{{"name": "{event}"}}'.encode()
        signature = hmac.new(secret.encode(), body, "sha256").hexdigest()
        headers = {"X-GitHub-Event": event, "X-Hub-Signature-256": f"sha256={signature}"}
        tls = ssl.create_default_context(cafile=authority)
        with httpx.Client(verify=tls, trust_env=False, timeout=60) as client:
            client.post(url, content=body, headers=headers).raise_for_status()

    deliver("ping")
    listener = laptop.start(*find_blocks("Receive a GitHub webhook", "sh"))
    wait_for_output(listener, "#1 github.ping from github")
    deliver("push")
    wait_for_output(listener, "#2 github.push from github")
    assert listener.stop() == 0, listener.tail()

    # The tenant accepts a publish only if it is signed.
    publisher = laptop.start("restante-agent publish --to laptop --type note {}")
    assert publisher.popen.wait(90) == 0, publisher.tail()
    with start_blocking_portal() as portal:  # Playwright's event loop occupies this thread.
        portal.call(complete_event_over_mcp, laptop)
    check_stream(server, authority)


def test_home_guide_serves_a_local_name_with_caddys_ca(stack: ExitStack, tmp_path: Path) -> None:
    server = GuideHost(tmp_path / "server", f"server.local:{free_port()}", stack)
    (commands,) = find_blocks("Start without Docker", "sh")
    link = start_server(server, commands).replace("server.local", "127.0.0.1")
    authority = server.home / ".local/share/caddy/pki/authorities/local/root.crt"
    tls, name = ssl.create_default_context(cafile=authority), {"sni_hostname": "server.local"}
    with httpx.Client(verify=tls, trust_env=False, timeout=60) as client:
        assert "Sign in to" in client.get(link, headers={"Host": server.host}, extensions=name).text
