"""Test CORS in a real browser, and stream tickets across server workers."""

from __future__ import annotations

import json
import socket
import urllib.error
import urllib.request
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

from tests.support.browsing import Page, browse
from tests.support.deployment import Deploy, Deployment
from tests.support.processes import Process
from tests.support.waiting import wait_until

SCRIPT = """
const at = %(address)s, headers = {"Authorization": "Bearer " + %(token)s};
let ticket = %(ticket)s;
(async () => {
  await attempt("stats", async () => {
    const answer = await fetch(at + "/inbox/stats", {headers});
    return [answer.status, (await answer.json()).pending, answer.headers.get("X-Request-Id") !== null];
  });
  await attempt("over", async () => {
    const answer = await fetch(at + "/inbox/stats", {headers: {"Authorization": "Bearer over"}});
    return [answer.status, answer.headers.get("WWW-Authenticate")];
  });
  await attempt("claim", async () => {
    const sent = {...headers, "Content-Type": "application/json", "Idempotency-Key": "k"};
    const answer = await fetch(at + "/inbox/claim", {method: "POST", headers: sent, body: "{}"});
    return answer.status;
  });
  await attempt("ticket", async () => {
    const answer = await fetch(at + "/subscribe-tickets", {method: "POST", headers});
    ticket = (await answer.json()).ticket;
    return answer.status;
  });
  const stream = new EventSource(at + "/subscribe?ticket=" + ticket);
  for (const name of ["ready", "inbox_updated", "revoked"])
    stream.addEventListener(name, event => tell(name, JSON.parse(event.data)));
  stream.onerror = () => tell(stream.readyState === EventSource.CLOSED ? "closed" : "broken", null);
})();
"""


@pytest.fixture
def show(tmp_path: Path) -> Iterator[Callable[[Page], None]]:
    """Open a page in a browser until the test ends."""
    shown: list[tuple[Page, Process]] = []

    def one(page: Page) -> None:
        shown.append((page, browse(page, tmp_path / f"browser-{len(shown)}")))

    yield one
    for page, browser in shown:
        browser.kill_group()
        page.close()


def make_page(deployment: Deployment, ticket: str = "") -> Page:
    return Page(
        SCRIPT
        % {
            "address": json.dumps(f"{deployment.served.url}/api/v1/agents/{deployment.agent.id}"),
            "token": json.dumps(deployment.agent.token),
            "ticket": json.dumps(ticket),
        }
    )


def create_ticket(deployment: Deployment) -> str:
    response = deployment.agent.post("A/subscribe-tickets", {})
    assert response.status_code == 201
    return str(response.json["ticket"])


def test_allowed_origin_receives_stream_until_revoked(
    deploy: Deploy, show: Callable[[Page], None]
) -> None:
    deployment = deploy(workers=2, RESTANTE_HEARTBEAT_SECONDS="1")
    page = make_page(deployment)
    admin = deployment.add_service()
    changed = admin.call("PATCH", "admin/tenant", json={"allowed_origins": [page.origin]})
    assert changed.status_code == 200, changed.text
    show(page)
    assert page.wait_for("stats") == [200, 0, True]
    over = page.wait_for("over")
    assert over[0] == 401
    assert over[1].startswith("Bearer ")
    assert page.wait_for("claim") == 200
    assert page.wait_for("ticket") == 201
    assert page.wait_for("ready")["claimable"] == 0
    deployment.publish()
    assert page.wait_for("inbox_updated") == {"cursor_hint": 1}
    assert admin.post(f"admin/agents/{deployment.agent.id}/disable", {}).status_code == 200
    assert page.wait_for("revoked") == {}
    # EventSource reconnects automatically, with the used ticket.
    page.wait_for("closed")
    assert "rstt_" not in deployment.served.log.read_text()


def test_unlisted_origin_cannot_read_responses(
    deploy: Deploy, show: Callable[[Page], None]
) -> None:
    deployment = deploy()
    page = make_page(deployment, create_ticket(deployment))
    show(page)
    for name in ("stats", "over", "claim", "ticket"):
        assert page.wait_for(name) == "TypeError", name
    page.wait_for("closed")
    assert not page.of("ready")


def test_ticket_is_single_use_across_workers(deploy: Deploy) -> None:
    deployment = deploy(workers=2)
    url = deployment.served.url + deployment.agent.address("A/subscribe")

    def open_one(ticket: str) -> int:
        try:
            with urllib.request.urlopen(f"{url}?ticket={ticket}", timeout=40) as response:
                return int(response.status)
        except urllib.error.HTTPError as error:
            return error.code

    with ThreadPoolExecutor(6) as pool:
        for _ in range(4):
            statuses = sorted(pool.map(open_one, [create_ticket(deployment)] * 6))
            assert statuses == [200, 401, 401, 401, 401, 401]

    def streams() -> int:
        return deployment.agent.get("A/inbox/stats").json["streams"]

    wait_until(lambda: streams() == 0, "the streams to be missed")
    assert "rstt_" not in deployment.served.log.read_text()


def test_gunicorn_error_log_omits_tickets(deploy: Deploy) -> None:
    deployment = deploy()
    ticket = create_ticket(deployment)
    target = f"{deployment.agent.address('A/subscribe')}?ticket={ticket}"
    for line in (f"GET {target}", f"GET\t{target} HTTP/1.1", f"G?T{target} {target} HTTP/1.1"):
        with socket.create_connection(("127.0.0.1", deployment.served.port), 20) as connection:
            connection.sendall(f"{line}\r\nHost: x\r\n\r\n".encode())
            assert b" 400 " in connection.recv(4096)
    message = "Invalid request from ip=127.0.0.1: Invalid HTTP "
    wait_until(lambda: deployment.served.log.read_text().count(message) == 3, "gunicorn to say so")
    assert "rstt_" not in deployment.served.log.read_text()
    assert "subscribe" not in deployment.served.log.read_text()
