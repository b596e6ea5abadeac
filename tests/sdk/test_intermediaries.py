"""Responses of proxies, gateways and captive portals are temporary failures, never a verdict."""

from __future__ import annotations

import signal
from collections.abc import Callable, Iterator
from contextlib import ExitStack
from pathlib import Path
from typing import Any

import httpx2
import pytest
import trustme

from restante_agent import Client, IntermediaryError, Publication
from restante_agent.cli.exits import UNAVAILABLE, code_of
from tests.acceptance.proxies import Nginx, replaced
from tests.sdk.conftest import HandClock, make_client
from tests.sdk.fake_answers import Reply
from tests.sdk.fake_inbox import FakeInbox
from tests.sdk.fake_server import encoded
from tests.sdk.login_family import WHICH, Family
from tests.sdk.real_server import COMMAND, PROJECT, Server
from tests.sdk.running import Asking
from tests.sdk.test_device_login import Device
from tests.sdk_js.node_tests import with_package
from tests.support.npm import node
from tests.support.ports import free_port
from tests.support.processes import Process
from tests.support.unavailable import had
from tests.support.waiting import wait_until

HTML = {"content-type": "text/html"}
EXPLANATION = "something between the agent and the server"
RESPONSES: dict[str, Reply] = {
    **{f"html-{n}": (n, HTML, b"<html>") for n in (200, 302, 400, 401, 403, 404, 409, 410, 413)},
    "message": (403, {}, {"message": "Forbidden"}),
    "error": (401, {}, {"error": "Forbidden"}),
    "status-text": (400, {}, {"error": "bad_request", "error_description": "Blocked"}),
    "oauth-code-with-another-status": (403, {}, {"error": "access_denied"}),
    "foreign-problem": (404, {}, {"type": "about:blank", "status": 404}),
}
NODE_WORKER = """
import { Agent, Client } from "restante-agent";
await new Agent(Client.fromEnvironment(), () => "done").run();
"""


@pytest.fixture(params=RESPONSES)
def response(request: pytest.FixtureRequest) -> Reply:
    return RESPONSES[request.param]


def intercept(
    transport: httpx2.BaseTransport, response: Reply, when: Callable[[httpx2.Request], bool]
) -> httpx2.MockTransport:
    def handle(request: httpx2.Request) -> httpx2.Response:
        if not when(request):
            return transport.handle_request(request)
        status, headers, content = encoded(response)
        return httpx2.Response(status, headers=headers, content=content)

    return httpx2.MockTransport(handle)


def open_stream(client: Client) -> None:
    with client.subscribe():
        pass


@pytest.mark.parametrize(
    ("path", "call"),
    [
        ("/oauth/token", lambda client: client.stats()),
        ("/signing-keys", lambda client: client.stats()),
        ("/inbox", lambda client: client.read(0)),
        ("/ack", lambda client: client.ack("evt_1", 1, result="done")),
        ("/reject", lambda client: client.reject("evt_1", 1, reason="no")),
        ("/renew", lambda client: client.renew("evt_1", 1)),
        ("/subscribe", open_stream),
    ],
)
def test_intermediary_response_is_a_temporary_failure(
    inbox: FakeInbox, clock: HandClock, tmp_path: Path, *, response: Reply, path: str, call: Any
) -> None:
    inbox.before = lambda _, asked, __: response if asked.endswith(path) else None
    client = make_client(inbox, clock, sign=path == "/signing-keys", state_dir=tmp_path)
    with pytest.raises(IntermediaryError, match=EXPLANATION) as caught:
        call(client)
    assert code_of(caught.value) == UNAVAILABLE
    assert inbox.count(path) == (client.core.retry.attempts if response[0] >= 400 else 1)


def test_recovery_waits_for_the_state_instead_of_skipping_it(
    inbox: FakeInbox, asking: Callable[..., Asking]
) -> None:
    states: list[Any] = []
    inbox.has_state = True
    run = asking(recovery=lambda _, state: states.append(state))
    refusals = {"/claim": [inbox._gone(None, "another epoch")], "/state": [RESPONSES["html-404"]]}
    inbox.before = lambda _, path, __: (refusals.get(path[-6:]) or [None]).pop()
    for _ in range(3):
        run.once()
    assert [state.epoch for state in states] == [inbox.epoch]


def test_refresh_and_logout_keep_the_stored_login(
    clock: HandClock, tmp_path: Path, response: Reply, monkeypatch: pytest.MonkeyPatch
) -> None:
    family = Family(clock, tmp_path)
    before = family.kept
    refusing = intercept(family.server.transport(), response, lambda sent: sent.method == "POST")
    with pytest.raises(IntermediaryError):
        family.client(transport=refusing).perform(WHICH)
    device = Device(clock, tmp_path)
    monkeypatch.setattr(device.server, "transport", lambda: refusing)
    with pytest.raises(IntermediaryError):
        device.log_out()
    assert family.kept == before
    assert family.client().perform(WHICH)


def test_device_login_keeps_polling(
    clock: HandClock, tmp_path: Path, response: Reply, monkeypatch: pytest.MonkeyPatch
) -> None:
    device, until = Device(clock, tmp_path), clock.now + 30
    device.approve_after(0)
    transport = intercept(
        device.server.transport(),
        response,
        lambda sent: sent.url.path == "/oauth/token" and clock.now < until,
    )
    monkeypatch.setattr(device.server, "transport", lambda: transport)
    assert device.log_in().kept == device.login_of().read()
    assert clock.now >= until


class RefusingNginx(Nginx):
    """Answers 403 to every request while the file `switch` exists."""

    def adapted(self, text: str) -> str:
        self.switch = self.folder / "refuse"
        rule = f"location / {{\n            if (-f {self.switch}) {{ return 403; }}"
        return replaced(super().adapted(text), ("location / {", rule))


@pytest.fixture
def nginx(real_server: Server, tmp_path: Path) -> Iterator[RefusingNginx]:
    had(Nginx.program)
    authority = trustme.CA()
    authority.cert_pem.write_to_path(str(tmp_path / "ca.pem"))
    upstream = real_server.served.url.removeprefix("http://")
    proxy = RefusingNginx(
        tmp_path / "nginx", authority.issue_cert("localhost"), upstream, free_port()
    )
    yield proxy
    proxy.stop()


@pytest.mark.parametrize("language", ["python", "javascript"])
def test_worker_outlasts_refusals_by_nginx(
    real_server: Server, nginx: RefusingNginx, tmp_path: Path, language: str
) -> None:
    account, authority = real_server.agent(), str(tmp_path / "ca.pem")
    env = account.environment(tmp_path) | {"RESTANTE_URL": nginx.url}
    env |= {"SSL_CERT_FILE": authority, "NODE_EXTRA_CA_CERTS": authority}
    argv = [*COMMAND, "listen", "--exec", "echo done"]
    if language == "javascript":
        argv = [had(node), "--input-type=module", "--eval", NODE_WORKER]
    event = Publication(recipients=[account.client_id], project=PROJECT, payload={"type": "t"})
    with account.client() as client, ExitStack() as stack:
        nginx.switch.touch()  # The first round refuses the token request, the second a claim.
        worker = Process(argv, log=tmp_path / "worker.log", env=env, cwd=with_package(tmp_path))
        stack.callback(worker.kill_group)

        def count_refusals() -> int:
            assert worker.is_running(), worker.tail()
            return worker.log.read_text().count("claim-failed error=HTTP 403 (text/html)")

        def refuse_then_allow(refusals: int) -> None:
            nginx.switch.touch()
            event_id = client.publish(event).events[0].event_id
            wait_until(lambda: count_refusals() > refusals, "the worker logs a refusal")
            nginx.switch.unlink()
            wait_until(lambda: client.receipt(event_id).result == "done", "the event is handled")

        refuse_then_allow(0)
        refuse_then_allow(count_refusals())
        assert EXPLANATION in worker.log.read_text()
        worker.signal(signal.SIGTERM)
        assert worker.popen.wait(30) == 0
