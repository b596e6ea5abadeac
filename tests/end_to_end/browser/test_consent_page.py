"""Test the consent page in Chromium, which enforces SameSite cookies and the CSP's `form-action`."""

from __future__ import annotations

from collections.abc import Iterator
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from threading import Thread
from urllib.parse import parse_qs, urlencode, urlsplit

import pytest
from playwright.sync_api import Page, expect

from tests.end_to_end.browser.accessibility import assert_fits_screen
from tests.support.serving import LiveServer

pytestmark = pytest.mark.timeout(400)


@pytest.fixture
def client_port(served: LiveServer) -> Iterator[int]:
    """Run a client on another site. Its callback redirects once more, to a third origin."""

    class Handler(BaseHTTPRequestHandler):
        def do_GET(self) -> None:
            path, _, query = self.path.partition("?")
            self.send_response(302 if path == "/callback" else 200)
            self.send_header("Location", f"http://127.0.0.1:{server.server_port}/done?{query}")
            self.send_header("Content-Type", "text/html")
            self.end_headers()
            self.wfile.write(f'<a href="{served.url}/oauth/authorize?{query}">Log in</a>'.encode())

        def log_message(self, *_: object) -> None:
            pass

    with ThreadingHTTPServer(("127.0.0.1", 0), Handler) as server:
        Thread(target=server.serve_forever, args=(0.05,), daemon=True).start()
        yield server.server_port
        server.shutdown()


def test_admin_signs_in_approves_and_returns_to_the_client(
    served: LiveServer, page: Page, client_port: int
) -> None:
    command = served.command
    options = ("--name", "Assistant", "--redirect-uri", "http://localhost/callback")
    parameters = {
        "response_type": "code",
        "client_id": command.json("client", "create", *options)["client_id"],
        "redirect_uri": f"http://localhost:{client_port}/callback",
        "state": "xyz",
        "code_challenge": "c" * 43,
        "code_challenge_method": "S256",
    }
    admin = ("--tenant", "acme", "--email", "o@example.com", "--role", "tenant_admin")
    link = command.json("member", "invite", *admin)["url"]

    def start_login() -> None:
        page.goto(f"http://localhost:{client_port}/?{urlencode(parameters)}")
        page.get_by_role("link", name="Log in").click()

    def read_result() -> dict[str, list[str]]:
        page.wait_for_url(f"http://127.0.0.1:{client_port}/done?*")
        return parse_qs(urlsplit(page.url).query)

    start_login()
    expect(page.get_by_role("heading", level=1)).to_have_text("Sign in")
    page.goto(link)
    page.get_by_role("button", name="Sign in").click()
    expect(page.get_by_text(f"localhost:{client_port}")).to_be_visible()
    assert_fits_screen(page)
    page.get_by_role("button", name="dock-tablet").click()
    page.get_by_label("agent:main:claim").uncheck()
    assert_fits_screen(page)
    page.get_by_role("button", name="Approve client").click()
    result = read_result()
    assert (result["state"], result["iss"], len(result["code"])) == (["xyz"], [served.url], 1)

    start_login()  # The session cookie is sent although the link is on another site.
    page.get_by_role("button", name="dock-tablet").click()
    page.get_by_role("button", name="Deny request").click()
    assert read_result()["error"] == ["access_denied"]

    uri = "cursor://anysphere.cursor-mcp/oauth/callback"
    metadata = {"client_name": "Cursor", "redirect_uris": [uri]}
    registered = page.request.post(f"{served.url}/oauth/register", data=metadata).json()
    parameters |= {"client_id": registered["client_id"], "redirect_uri": uri}
    start_login()
    page.get_by_role("button", name="dock-tablet").click()
    expect(page.get_by_text("Unverified client")).to_be_visible()
    assert_fits_screen(page)
    with page.expect_request(lambda sent: sent.url.startswith(f"{uri}?code=")):
        page.get_by_role("button", name="Approve client").click(no_wait_after=True)
