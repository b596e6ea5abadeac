"""An incident drill with real agents, on a real server whose tenant requires signatures.

In each incident, the agent's page states the cause. The test then applies the remedy that the page
names, the event completes, and the notice goes away.
"""

from __future__ import annotations

import sys
import time
from collections.abc import Callable, Iterator
from contextlib import ExitStack, closing, contextmanager
from dataclasses import replace
from datetime import UTC, datetime, timedelta
from pathlib import Path
from typing import Any
from urllib.parse import urlsplit
from uuid import uuid4

import pytest

from restante_agent import InboxFull
from restante_agent.callbacks import Receiver
from tests.blueprints.console.support.html import Element, parse
from tests.sdk.python.logins import InvitedMember, get_state_dir, log_in_home
from tests.sdk.python.real_server import PROJECT, SdkServer
from tests.support.processes import Process
from tests.support.serving import LiveServer
from tests.support.signer import Signer
from tests.support.tls_endpoint import TLSEndpoint
from tests.support.waiting import wait_until
from tests.support.world import verbs

pytestmark = pytest.mark.slow

ACTIONS = ("read", "claim", "publish", "callback")
SECRET = "s" * 32
WORKER = """
import time
from restante_agent import Agent, Client

Agent(Client(sign={sign}), lambda delivery: {handler}, drain_seconds=0).run()
"""


class Site(SdkServer):
    """The server, a port for callbacks, and a tenant admin who is signed in to the console."""

    def __init__(self, folder: Path) -> None:
        self.endpoint = TLSEndpoint(folder)
        settings = self.endpoint.settings | {"RESTANTE_HEARTBEAT_SECONDS": "1"}
        super().__init__(LiveServer.in_folder(folder, settings=settings), require_signatures=True)
        self.admin = InvitedMember(self.served, self.tenant, "admin@example.com", timeout=60)
        self.sender = self.service(f"agent:{PROJECT}:publish").client()

    def open(self, path: str) -> Element:
        self.admin.page = parse(self.admin.http.get(path).raise_for_status().text)
        return self.admin.page

    def close(self) -> None:
        self.admin.http.close()
        self.served.stop()


class Drill:
    """One agent, its workers and its page."""

    def __init__(self, site: Site, folder: Path, cleanup: ExitStack) -> None:
        self.site, self.folder, self._cleanup = site, folder, cleanup
        self.name = f"agent-{uuid4().hex[:8]}"
        self.account = site.agent(*ACTIONS, name=self.name)
        self.id = self.account.client_id
        self.variables = self.account.environment(get_state_dir(folder))
        self._event_ids: list[str] = []

    def start_worker(self, handler: str = "None", *, sign: bool = True) -> Process:
        argv = [sys.executable, "-c", WORKER.format(handler=handler, sign=sign)]
        worker = Process(argv, log=self.folder / "worker.log", env=self.variables)
        self._cleanup.callback(worker.kill)
        return worker

    def start_healthy_worker(self) -> Process:
        worker = self.start_worker()
        self.publish()
        self.expect_recovery()
        wait(lambda: self.read_presence() == "Connected", "the worker's stream")
        return worker

    def publish(self, **fields: Any) -> None:
        self._event_ids.append(self.site.sender.publish(self.id, {}, **fields).event_id)

    def read_presence(self) -> str:
        return self.site.open(f"/inboxes/{self.id}").one("span", id="presence").text

    def read_notices(self) -> str:
        page = self.site.open(f"/inboxes/{self.id}")
        return page.one("div", id="notices").text + page.one("div", id="waits").text

    def needs_attention(self) -> bool:
        return self.name in self.site.open("/overview?needs=all").one("section", id="alerts").text

    def expect(self, cause: str, remedy: str) -> None:
        wait(lambda: cause in self.read_notices(), f"the page to say {cause!r}")
        assert remedy in self.read_notices()

    def expect_refusal(self, cause: str, remedy: str) -> None:
        self.expect(f"The server refuses this agent, because {cause}", remedy)
        assert self.read_presence() == "Refused"
        assert self.needs_attention()

    def expect_recovery(self) -> None:
        def are_completed() -> bool:
            receipts = map(self.site.sender.receipts.get, self._event_ids)
            return all(receipt.status == "completed" for receipt in receipts)

        wait(are_completed, "the events to complete")
        wait(lambda: not self.read_notices(), "the notices to go away")
        assert not self.needs_attention()

    @contextmanager
    def serve_callback(self, secret: str = SECRET) -> Iterator[None]:
        receiver, endpoint = Receiver(lambda _: None, secrets=[secret]), self.site.endpoint

        def respond(*request: Any) -> Any:
            body, status, headers = receiver.respond(*request)
            return body, status, {**headers, "Connection": "close"}  # None outlives the block.

        with endpoint.start_server("127.0.0.1", endpoint.port, respond) as server:
            try:
                yield
            finally:
                server.shutdown()

    def register_callback(self) -> None:
        url = f"https://localhost:{self.site.endpoint.port}/hook"
        with self.serve_callback():
            created = self.account.client().callbacks.create(url, SECRET)
            self.site.approve_callback(created.callback_id)


def wait(condition: Callable[[], object], what: str) -> None:
    wait_until(condition, what, timeout_seconds=90, interval_seconds=0.25)


@pytest.fixture(scope="module")
def site(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Site]:
    with closing(Site(tmp_path_factory.mktemp("served"))) as started:
        yield started


@pytest.fixture
def drill(site: Site, tmp_path: Path) -> Iterator[Drill]:
    with ExitStack() as cleanup:
        yield Drill(site, tmp_path, cleanup)


def test_rotated_secret(site: Site, drill: Drill) -> None:
    worker = drill.start_healthy_worker()
    rotated = site.command.json("agent", "rotate-secret", drill.id)
    drill.publish()
    drill.expect_refusal("its client secret was rotated", "RESTANTE_CLIENT_SECRET")
    worker.kill()
    drill.variables["RESTANTE_CLIENT_SECRET"] = rotated["client_secret"]
    drill.start_worker()
    drill.expect_recovery()


def test_unsigned_requests(drill: Drill) -> None:
    drill.publish()
    worker = drill.start_worker(sign=False)
    drill.expect_refusal("its requests are not signed", "a current SDK with signing on")
    worker.kill()
    drill.start_worker()
    drill.expect_recovery()


def test_wrong_clock(site: Site, drill: Drill) -> None:
    """This agent uses plain HTTP, because the SDKs make up for a wrong clock."""

    def post(path: str, body: bytes = b"{}", *, clock_error: int = 0) -> Any:
        signer = Signer(*agent.signing_key, urlsplit(site.served.url).netloc)
        created = int(time.time()) + clock_error
        headers = signer.fields("POST", agent.address(path), body, created=created)
        return agent.post(path, data=body, headers=headers, content_type="application/json")

    agent = drill.account.caller.signed_in()
    drill.publish()
    assert post("A/inbox/claim", clock_error=-3600).status_code == 401
    drill.expect_refusal("its signatures have the wrong time", "Set the clock")
    (event,) = post("A/inbox/claim").json["events"]
    post(f"A/inbox/{event['event_id']}/ack", b'{"claim_generation": 1}')
    drill.expect_recovery()


def test_ended_login(site: Site, drill: Drill) -> None:
    del drill.variables["RESTANTE_CLIENT_SECRET"]
    log_in_home(site, drill.folder, drill.id, member=site.admin)
    drill.start_healthy_worker()
    operator = site.service("tenant:agents:read", "tenant:agents:write").caller.signed_in()
    path = f"admin/agents/{drill.id}/credentials"
    login = operator.call_json("GET", path)["credentials"][-1]
    operator.call_json("DELETE", f"{path}/{login['credential_id']}")
    drill.publish()
    drill.expect_refusal("its login has ended", "restante-agent login")
    log_in_home(site, drill.folder, drill.id, member=site.admin)
    drill.expect_recovery()


def test_missing_scope(site: Site, drill: Drill) -> None:
    drill.start_healthy_worker()
    site.administer("PUT", f"agents/{drill.id}/grants", grants=verbs(PROJECT, "read"))
    drill.publish()
    drill.expect_refusal("it lacks a scope", f"grant agent:{PROJECT}:claim")
    site.administer("PUT", f"agents/{drill.id}/grants", grants=verbs(PROJECT, "read", "claim"))
    drill.expect_recovery()


def test_stopped_worker_raises_no_alarm_even_if_a_stranger_guesses(drill: Drill) -> None:
    drill.start_healthy_worker().stop()
    drill.publish()
    assert replace(drill.account.caller, secret="rst_guess").request_token().status_code == 401
    drill.expect("No worker is connected", "start a worker or wake its machine")
    assert drill.read_presence().startswith("Last seen")
    assert not drill.needs_attention()
    drill.start_worker()
    drill.expect_recovery()


def test_handler_that_hangs(drill: Drill) -> None:
    drill.publish()
    worker = drill.start_worker("time.sleep(3600)")
    drill.expect("Event #1 has been in progress for", "restart the worker")
    worker.stop()
    drill.start_worker()
    drill.expect_recovery()


def test_handler_that_always_raises(site: Site, drill: Drill) -> None:
    drill.publish(max_attempts=1)
    worker = drill.start_worker("delivery.payload['order']")
    drill.expect("It failed with KeyError", "Fix the cause, and then redrive")
    worker.stop()
    drill.start_worker()
    site.command.text("quarantine", "redrive", "--recipient", drill.id)
    drill.expect_recovery()


def test_full_inbox(site: Site, drill: Drill) -> None:
    site.administer("PATCH", f"agents/{drill.id}", max_pending=2)
    drill.publish()
    assert "is full" not in drill.read_notices()
    drill.publish()
    with pytest.raises(InboxFull):
        drill.publish()
    drill.expect("The inbox is full", "raise the limit")
    assert drill.needs_attention()
    site.administer("PATCH", f"agents/{drill.id}", max_pending=100)
    drill.publish()
    assert "is full" not in drill.read_notices()
    drill.start_worker()
    drill.expect_recovery()


def test_callback_with_an_expired_certificate(site: Site, drill: Drill) -> None:
    drill.register_callback()
    site.endpoint.issue_certificate(not_after=datetime.now(UTC) - timedelta(days=1))
    with drill.serve_callback():
        site.endpoint.issue_certificate()  # The running server keeps the old one.
        drill.publish()
        drill.expect("the certificate has expired", "Renew the endpoint's TLS certificate")
        assert drill.needs_attention()
    with drill.serve_callback():
        drill.expect_recovery()


def test_callback_with_a_wrong_secret(drill: Drill) -> None:
    drill.register_callback()
    with drill.serve_callback("w" * 32):
        drill.publish()
        drill.expect("did not match the secret", "Set RESTANTE_CALLBACK_SECRET")
        assert drill.needs_attention()
    with drill.serve_callback():
        drill.expect_recovery()
