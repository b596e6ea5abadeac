"""Responses of proxies, gateways and captive portals are temporary failures, never a verdict."""

from __future__ import annotations

import re
import signal
import subprocess
import sys
from collections.abc import Callable, Iterator
from contextlib import ExitStack
from pathlib import Path
from typing import Any

import httpx2
import pytest
import trustme

from restante_agent import Ack, Client, Publication
from restante_agent.cli.output import get_exit_code
from restante_agent.errors import IntermediaryError
from restante_agent.types import Settlement
from tests.end_to_end.acceptance.proxies import Nginx, replaced
from tests.sdk.js.node_tests import with_package
from tests.sdk.python.agents import ManualFetcher
from tests.sdk.python.auth.fake_oauth_server import ECHO_TOKEN, Device, SharedLogin
from tests.sdk.python.command_line import COMMAND
from tests.sdk.python.fake_inbox import FakeInbox
from tests.sdk.python.fake_responses import Reply
from tests.sdk.python.fake_server import encoded, make_client
from tests.sdk.python.outcomes import TOO_LARGE, publish_to_self, read_outcome
from tests.sdk.python.real_server import PROJECT, SdkServer
from tests.support.clock import FakeClock
from tests.support.ports import free_port
from tests.support.processes import Process
from tests.support.programs.npm import node
from tests.support.programs.unavailable import skip_if_unavailable
from tests.support.waiting import wait_until

pytestmark = pytest.mark.slow

HTML = {"content-type": "text/html"}
CLAIM_FAILED = "Claim failed: "
EXPLANATION = "did not come from Restante"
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
await new Agent(new Client(), () => "done").run();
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
        ("/oauth/token", lambda client: client.inbox.stats()),
        ("/inbox", lambda client: client.events.list(0)),
        ("/ack", lambda client: client.ack("evt_1", 1, result="done")),
        ("/reject", lambda client: client.reject("evt_1", 1, reason="no")),
        ("/renew", lambda client: client.renew("evt_1", 1)),
        ("/subscribe", open_stream),
    ],
)
def test_intermediary_response_is_a_temporary_failure(
    inbox: FakeInbox, clock: FakeClock, tmp_path: Path, *, response: Reply, path: str, call: Any
) -> None:
    inbox.before = lambda _, asked, __: response if asked.endswith(path) else None
    client = make_client(inbox, clock, state_dir=tmp_path)
    with pytest.raises(IntermediaryError, match=EXPLANATION) as caught:
        call(client)
    assert get_exit_code(caught.value) == 6
    assert inbox.count(path) == (client.session.retry.attempts if response[0] >= 400 else 1)


def test_recovery_waits_for_the_state_instead_of_skipping_it(
    inbox: FakeInbox, make_fetcher: Callable[..., ManualFetcher]
) -> None:
    states: list[Any] = []
    inbox.has_state = True
    run = make_fetcher(recovery=lambda _, state: states.append(state))
    refusals = {"/claim": [inbox._gone(None, "another epoch")], "/state": [RESPONSES["html-404"]]}
    inbox.before = lambda _, path, __: (refusals.get(path[-6:]) or [None]).pop()
    for _ in range(3):
        run.once()
    assert [state.epoch for state in states] == [inbox.epoch]


def test_refresh_and_logout_keep_the_stored_login(
    clock: FakeClock, tmp_path: Path, response: Reply, monkeypatch: pytest.MonkeyPatch
) -> None:
    family = SharedLogin(clock, tmp_path)
    before = family.tokens
    refusing = intercept(family.server.transport(), response, lambda sent: sent.method == "POST")
    with pytest.raises(IntermediaryError):
        family.client(http_client=httpx2.Client(transport=refusing)).perform(ECHO_TOKEN)
    device = Device(clock, tmp_path)
    monkeypatch.setattr(device.server, "transport", lambda: refusing)
    with pytest.raises(IntermediaryError):
        device.log_out()
    assert family.tokens.refresh_token == before.refresh_token
    assert family.client().perform(ECHO_TOKEN)


def test_device_login_keeps_polling(
    clock: FakeClock, tmp_path: Path, response: Reply, monkeypatch: pytest.MonkeyPatch
) -> None:
    device, until = Device(clock, tmp_path), clock.now + 30
    device.approve_after(0)
    transport = intercept(
        device.server.transport(),
        response,
        lambda sent: sent.url.path == "/oauth/token" and clock.now < until,
    )
    monkeypatch.setattr(device.server, "transport", lambda: transport)
    assert device.log_in().tokens == device.open_store().read()
    assert clock.now >= until


class RefusingNginx(Nginx):
    """Answers 403 to every request while the file `switch` exists, and 413 above 1 MiB."""

    def adapted(self, text: str) -> str:
        self.switch = self.folder / "refuse"
        rule = f"location / {{\n            if (-f {self.switch}) {{ return 403; }}"
        limit = ("client_max_body_size 25m", "client_max_body_size 1m")
        return replaced(super().adapted(text), ("location / {", rule), limit)


@pytest.fixture
def nginx(real_server: SdkServer, tmp_path: Path) -> Iterator[RefusingNginx]:
    skip_if_unavailable(Nginx.program)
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
    real_server: SdkServer, nginx: RefusingNginx, tmp_path: Path, language: str
) -> None:
    account, authority = real_server.agent(), str(tmp_path / "ca.pem")
    env = account.environment(tmp_path) | {"RESTANTE_URL": nginx.url}
    env |= {"SSL_CERT_FILE": authority, "NODE_EXTRA_CA_CERTS": authority}
    argv = [*COMMAND, "listen", "--exec", "echo done"]
    if language == "javascript":
        argv = [skip_if_unavailable(node), "--input-type=module", "--eval", NODE_WORKER]
    event = Publication(recipients=[account.client_id], project=PROJECT, payload={"type": "t"})
    with account.client() as client, ExitStack() as stack:
        nginx.switch.touch()  # The first round refuses the token request, the second a claim.
        worker = Process(argv, log=tmp_path / "worker.log", env=env, cwd=with_package(tmp_path))
        stack.callback(worker.kill_group)

        def count_refusals() -> int:
            assert worker.is_running(), worker.tail()
            return worker.log.read_text().count(f"{CLAIM_FAILED}The response (HTTP 403, text/html)")

        def refuse_then_allow(refusals: int) -> None:
            nginx.switch.touch()
            event_id = client.publish(event).events[0].event_id
            wait_until(lambda: count_refusals() > refusals, "the worker logs a refusal")
            nginx.switch.unlink()
            wait_until(
                lambda: client.receipts.get(event_id).result == "done", "the event is handled"
            )

        refuse_then_allow(0)
        refuse_then_allow(count_refusals())
        assert EXPLANATION in worker.log.read_text()
        worker.signal(signal.SIGTERM)
        assert worker.popen.wait(30) == 0


OVERSIZED_WORKERS = {
    "blocking": """
import os
from restante_agent import Agent, Client, Turn
from restante_agent.worker.journal import Journal
big = "x" * 2_000_000
results = [None, big, Turn(ack=big), Turn(memory={"k": big}), "small"]
handle = lambda delivery: results[delivery.event.payload["n"]]
agent = Agent(Client(), handle, consumer="crashed")
Journal(agent.state_dir / "record.sqlite3").add(os.environ["FINISHED"], big)
agent.run(until_empty=True)
""",
    "async": """
import anyio, os
from restante_agent import AsyncAgent, AsyncClient, Turn
from restante_agent.worker.journal import Journal
big = "x" * 2_000_000
results = [None, big, Turn(ack=big), Turn(memory={"k": big}), "small"]
async def handle(delivery):
    return results[delivery.event.payload["n"]]
async def main():
    async with AsyncClient() as client:
        agent = AsyncAgent(client, handle, consumer="crashed")
        Journal(agent.state_dir / "record.sqlite3").add(os.environ["FINISHED"], big)
        await agent.run(until_empty=True)
anyio.run(main)
""",
    "javascript": """
import { Agent, Client, Turn } from "restante-agent";
const big = "x".repeat(2_000_000);
const results = [null, big, new Turn({ ack: big }), new Turn({ memory: { k: big } }), "small"];
const client = new Client();
await client.core.store.use(console, (state) => state.add(process.env.FINISHED, big));
const handle = ({ event }) => results[event.payload.n];
await new Agent(client, handle, { consumer: "crashed" }).run({ untilEmpty: true });
""",
}


@pytest.mark.parametrize("worker", OVERSIZED_WORKERS)
def test_result_above_the_limit_of_nginx_rejects_the_event(
    real_server: SdkServer, nginx: RefusingNginx, tmp_path: Path, worker: str
) -> None:
    account = real_server.agent("read", "claim", "publish", "memory")
    authority = str(tmp_path / "ca.pem")
    with account.client() as client:
        ids = publish_to_self(client, 5)
        client.claim(limit=1, consumer="crashed")  # The first event was finished before a crash.
        env = account.environment(tmp_path) | {"RESTANTE_URL": nginx.url, "FINISHED": ids[0]}
        env |= {"SSL_CERT_FILE": authority, "NODE_EXTRA_CA_CERTS": authority}
        argv = [sys.executable, "-c"]
        if worker == "javascript":
            argv = [skip_if_unavailable(node), "--input-type=module", "--eval"]
        argv.append(OVERSIZED_WORKERS[worker])
        subprocess.run(argv, env=env, cwd=with_package(tmp_path), timeout=60, check=True)
        assert [read_outcome(client, event_id) for event_id in ids] == [*[TOO_LARGE] * 4, "small"]
        for event_id in ids[:4]:
            assert re.search(
                r"2000\d{3} bytes.*proxy", str(client.receipts.get(event_id).last_error)
            )


@pytest.mark.parametrize("refusals", [1, 2, 3, 4, 5, 6])
def test_proxy_that_answers_413_to_everything_is_waited_out(
    inbox: FakeInbox, client: Client, refusals: int
) -> None:
    inbox.publish()
    (event,) = client.claim().events
    responses = [RESPONSES["html-413"]] * refusals
    inbox.before = lambda *_: responses.pop() if responses else None
    client.ack(event.event_id, event.claim_generation, result="x" * 5000)
    assert inbox.all_completed()


@pytest.mark.parametrize(
    ("path", "call"),
    [
        ("/oauth/token", lambda client: client.inbox.stats()),
        ("/ack", lambda client: client.ack("evt_1", 1)),
        ("/release", lambda client: client.release("evt_1", 1)),
        ("/reject", lambda client: client.reject("evt_1", 1, reason="no")),
        ("/renew", lambda client: client.renew("evt_1", 1)),
        ("/turn", lambda client: client.leases.turn([Settlement("evt_1", 1, Ack())])),
    ],
)
def test_foreign_json_with_status_200_is_a_temporary_failure(
    inbox: FakeInbox, client: Client, path: str, call: Any
) -> None:
    response: Reply = (200, {"restante-version": ""}, {"ok": True})
    inbox.before = lambda _, asked, __: response if asked.endswith(path) else None
    with pytest.raises(IntermediaryError, match="did not come from Restante"):
        call(client)
