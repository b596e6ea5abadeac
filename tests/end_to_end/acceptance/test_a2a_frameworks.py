"""Call a slow agent with the A2A clients of real frameworks, and through the shipped proxies.

All clients keep the default read timeout of httpx, which is 5 seconds.
"""

from __future__ import annotations

import json
import os
import ssl
import subprocess
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import AbstractContextManager, ExitStack
from pathlib import Path

import httpx
import pytest
import trustme

from restante.models.notifications import OpenStream
from restante.storage.loading import count_rows
from tests.blueprints.support.a2a import HEADERS, build_message, build_request, get_state
from tests.end_to_end.acceptance.a2a_setup import serve_a2a, start_agent
from tests.end_to_end.acceptance.proxies import Caddy, HAProxy, Nginx
from tests.support.deployment import Deployment
from tests.support.ports import free_port
from tests.support.programs.a2a_clients.install import HERE
from tests.support.programs.pypi import install_environment
from tests.support.programs.unavailable import skip_if_unavailable
from tests.support.waiting import wait_until

pytestmark = pytest.mark.large_download(reason="installs two agent frameworks")


@pytest.fixture
def server(tmp_path: Path) -> Iterator[Deployment]:
    with serve_a2a(tmp_path) as deployment:
        agent = start_agent(deployment, tmp_path, lease_seconds=15)
        yield deployment
        agent.kill()


@pytest.fixture
def token(server: Deployment) -> str:
    return server.add_agent(grants=["agent:p:publish"]).token


def send(
    http: httpx.Client, server: Deployment, token: str, text: str
) -> AbstractContextManager[httpx.Response]:
    return http.stream(
        "POST",
        f"/a2a/{server.agent.id}",
        json=build_request("SendMessage", message=build_message(text)),
        headers={**HEADERS, "Authorization": f"Bearer {token}"},
    )


@pytest.mark.parametrize(
    ("lock", "client", "text", "expected"),
    [
        ("strands", "strands", "work 7", "Worked for 7 seconds."),
        (
            "strands",
            "legacy_sdk",
            "ask Why?",
            "input-required input-required canceled canceled -32004",
        ),
        ("agent_framework", "agent_framework", "work 40", "Worked for 40 seconds."),
    ],
    ids=["strands", "a2a-sdk-0.3", "agent-framework"],
)
def test_client_completes_a_call(
    server: Deployment, token: str, *, lock: str, client: str, text: str, expected: str
) -> None:
    python = skip_if_unavailable(lambda: install_environment(f"a2a-{lock}", HERE / f"{lock}.lock"))
    url = f"{server.served.url}/a2a/{server.agent.id}"
    output = subprocess.check_output(
        [python, "-P", HERE / f"call_{client}.py", url, text],
        env={**os.environ, "TOKEN": token},
        text=True,
    )
    assert output.split() == expected.split()


def test_blocking_send_outlasts_the_90_second_timeout_of_each_proxy(
    server: Deployment, token: str, tmp_path: Path
) -> None:
    authority, tls = trustme.CA(), ssl.create_default_context()
    authority.configure_trust(tls)
    upstream, responses = server.served.url.removeprefix("http://"), []
    with ExitStack() as stack:
        for kind in (Nginx, HAProxy, Caddy):
            skip_if_unavailable(kind.program)
            port = free_port()
            proxy = kind(
                tmp_path / kind.__name__, authority.issue_cert("localhost"), upstream, port
            )
            stack.callback(proxy.stop)
            http = stack.enter_context(
                httpx.Client(base_url=f"https://localhost:{port}", verify=tls)
            )
            responses.append(stack.enter_context(send(http, server, token, "work 95")))
        for body in stack.enter_context(ThreadPoolExecutor()).map(httpx.Response.read, responses):
            assert get_state(json.loads(body)["result"]["task"]) == "COMPLETED"


def test_wait_ends_when_the_caller_leaves_or_the_server_stops(
    server: Deployment, token: str
) -> None:
    def count_streams() -> int:
        return server.served.database.run(
            lambda session: count_rows(session, OpenStream.__table__.select())
        )

    with httpx.Client(base_url=server.served.url) as http:
        with send(http, server, token, "work 300"):  # The agent has a stream too.
            wait_until(lambda: count_streams() == 2, "the wait to begin")
        wait_until(lambda: count_streams() == 1, "the wait to end")
        with send(http, server, token, "work 300") as response:
            server.served.stop()
            error = json.loads(response.read())["error"]
    assert "shutting down" in error["message"]
    assert error["data"][0]["metadata"]["taskId"] in error["message"]
