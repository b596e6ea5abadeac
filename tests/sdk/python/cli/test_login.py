"""`restante-agent login` against a real server, with a member who uses its device page."""

from __future__ import annotations

import json
import os
import re
import signal
import ssl
from collections.abc import Iterator
from contextlib import ExitStack
from dataclasses import replace
from pathlib import Path
from unittest.mock import patch

import pytest
import trustme

from restante_agent.auth.store import SavedLogin, StoredTokens
from restante_agent.client import Client
from restante_agent.errors import ConfigurationError
from restante_agent.runner.listener.questions import ApprovalInbox
from tests.end_to_end.acceptance.proxies import Nginx
from tests.sdk.python.auth.fake_oauth_server import no_keychain
from tests.sdk.python.command_line import COMMAND
from tests.sdk.python.logins import InvitedMember, LoginMachine
from tests.sdk.python.real_server import PROJECT, SdkServer, start_sdk_server
from tests.support.ports import free_port
from tests.support.processes import Process
from tests.support.programs.unavailable import skip_if_unavailable
from tests.support.waiting import wait_until

pytestmark = pytest.mark.slow


@pytest.fixture(scope="module")
def server(tmp_path_factory: pytest.TempPathFactory) -> Iterator[SdkServer]:
    created = start_sdk_server(tmp_path_factory.mktemp("served"))
    yield created
    created.served.stop()


@pytest.fixture
def machine(server: SdkServer, tmp_path: Path) -> LoginMachine:
    return LoginMachine(server, tmp_path)


def test_approved_login_works_for_all_commands_until_logout(
    server: SdkServer, machine: LoginMachine
) -> None:
    agent = server.agent().client_id
    login = machine.start_login("--agent", agent)
    InvitedMember(server.served, server.tenant, "ops@example.com").decide(
        "/device/approve", machine.read_code(login)
    )
    assert machine.wait_for_exit(login) == 0
    output = login.log.read_text()
    assert f"or to open              {server.served.url}/device?user_code=" in output
    assert f"({agent}) at {server.served.url} with agent:{PROJECT}:" in output
    assert "logins" not in output
    path = next((machine.folder / "state").glob("*/login.json"))
    assert f"Saved in {path}, encrypted with a key in login.key (" in output
    assert not re.search(r"rst[a-z]?_", path.read_text())  # Base64 never contains "_".
    assert (path.stat().st_mode & 0o777, path.parent.stat().st_mode & 0o777) == (0o600, 0o700)

    identity = machine.json("whoami")
    assert (identity["credential"], identity["client_id"], identity["key_location"]) == (
        "login",
        agent,
        "file",
    )
    created = machine.json("publish", '{"type": "n"}', "--to", agent, "--project", PROJECT)
    assert created["events"][0]["recipient_id"] == agent
    denied = machine.run("publish", '{"type": "n"}', "--to", agent, "--project", "other")
    assert denied.returncode == 5
    assert "Grant the agent agent:other:publish." in denied.stderr
    before = path.read_bytes()
    assert machine.json("listen", "--until-empty", "--exec", "cat")["acked"] == 1
    assert machine.json("stats")["head"] == 1
    assert path.read_bytes() == before  # The commands shared one access token.

    assert machine.json("logout") == {
        "url": server.served.url,
        "agent_id": agent,
        "revoked": True,
    }
    assert not path.exists()
    refused = machine.json("stats", code=2)["error"]
    assert "restante-agent login --url" in refused["message"]


def test_name_selects_the_agent_in_a_tenant_that_requires_signatures(
    server: SdkServer, machine: LoginMachine
) -> None:
    strict = SdkServer(server.served, require_signatures=True)
    agent = strict.agent(name="picked").client_id
    other = SavedLogin(
        "https://other.example",
        "agt_1",
        base=machine.folder / "state",
        environ={},
        keychain=no_keychain,
    )
    other.begin(StoredTokens("rstr_1", "agt_1"))
    login = machine.start_login("--json", "--agent", "picked")
    InvitedMember(server.served, strict.tenant, "strict@example.com").decide(
        "/device/approve", machine.read_code(login)
    )
    assert machine.wait_for_exit(login) == 0
    output = json.loads(login.log.read_text().splitlines()[-1])
    assert (output["agent_id"], output["url"]) == (agent, server.served.url)
    assert output["agent_name"] == "picked"
    assert "This machine now has 2 logins" in login.log.read_text()
    assert machine.json("whoami", "--agent", "picked")["client_id"] == agent
    other.forget()
    created = machine.json("publish", '{"type": "n"}', "--to", agent, "--project", PROJECT)
    (event,) = machine.json("claim")["events"]
    assert event["event_id"] == created["events"][0]["event_id"]
    assert event["producer"]["signed"] is True


def test_ca_file_is_saved_with_the_login(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    skip_if_unavailable(Nginx.program)
    authority, port = trustme.CA(), free_port()
    authority.cert_pem.write_to_path(str(tmp_path / "ca.pem"))
    with ExitStack() as stack:
        server = start_sdk_server(tmp_path, RESTANTE_PUBLIC_URL=f"https://localhost:{port}")
        stack.callback(server.served.stop)
        upstream = server.served.url.removeprefix("http://")
        nginx = Nginx(tmp_path / "nginx", authority.issue_cert("localhost"), upstream, port)
        stack.callback(nginx.stop)
        machine, agent = LoginMachine(server, tmp_path), server.agent().client_id
        with monkeypatch.context() as patch:
            patch.chdir(tmp_path)
            login = machine.start_login("--url", nginx.url, "--agent", agent, "--ca-file", "ca.pem")
        tls = ssl.create_default_context(cafile=tmp_path / "ca.pem")
        member = InvitedMember(server.served, server.tenant, "ops@example.com", verify=tls)
        stack.callback(member.http.close)
        member.decide("/device/approve", machine.read_code(login))
        assert machine.wait_for_exit(login) == 0
        store = SavedLogin(nginx.url, agent, base=tmp_path / "state")
        tokens = store.read()
        assert tokens
        store.write(replace(tokens, expires_at=0))  # The next command must refresh.
        assert machine.json("stats")["head"] == 0
        assert machine.json("logout")["revoked"]


def test_approval_creates_the_named_agent(server: SdkServer, machine: LoginMachine) -> None:
    login = machine.start_login("--agent", "wanted")
    InvitedMember(server.served, server.tenant, "third@example.com").decide(
        "/device/approve", machine.read_code(login), project=PROJECT
    )
    assert machine.wait_for_exit(login) == 0
    assert machine.json("publish", '{"type": "n"}', "--to", "wanted")["events"]
    with patch.dict(os.environ, machine.environment, clear=True), Client() as client:
        inbox = ApprovalInbox(client, None, 60).find()
        assert ApprovalInbox(client, inbox.agent_id, 60).find().projects == inbox.projects


def test_default_question_inbox_needs_a_login(server: SdkServer) -> None:
    with server.agent().client() as client, pytest.raises(ConfigurationError, match="agent login"):
        ApprovalInbox(client, None, 60).find()


def test_denied_login_exits_5_and_stores_nothing(server: SdkServer, machine: LoginMachine) -> None:
    login = machine.start_login("--agent", server.agent().client_id, "--json")
    InvitedMember(server.served, server.tenant, "second@example.com").decide(
        "/device/refuse", machine.read_code(login)
    )
    assert machine.wait_for_exit(login) == 5
    assert "restante-agent: The login was denied" in login.log.read_text()
    assert not list((machine.folder / "state").glob("*/login.json"))


def test_sigint_exits_130_without_a_traceback(server: SdkServer, machine: LoginMachine) -> None:
    login = machine.start_login("--agent", server.agent().client_id)
    machine.read_code(login)
    login.signal(signal.SIGINT)
    assert machine.wait_for_exit(login) == 130
    output = login.log.read_text()
    assert "Nothing was saved" in output
    assert "Traceback" not in output


@pytest.mark.parametrize(
    ("args", "code", "message"),
    [
        (("--agent", "svc_1"), 2, "is not an agent"),
        (("--agent", "agt_" + "0" * 32), 5, "invalid_client"),
        (("--scope", "agent:*:read"), 5, "invalid_scope"),
        (("--url", "http://192.0.2.1"), 2, "https"),
        (("--url", "http://127.0.0.1:1"), 6, "127.0.0.1:1"),
    ],
)
def test_invalid_request_fails_before_a_code_is_shown(
    machine: LoginMachine, args: tuple[str, ...], code: int, message: str
) -> None:
    url = machine.server.served.url
    process = machine.run("login", "--url", url, *args)
    assert (process.returncode, process.stdout) == (code, "")
    assert message in process.stderr


def test_running_listener_gets_events_of_a_newly_granted_project(
    server: SdkServer, machine: LoginMachine
) -> None:
    with ExitStack() as stack:
        agent = server.agent().client_id
        login = machine.start_login("--agent", agent)
        admin = InvitedMember(server.served, server.tenant, "grants@example.com")
        admin.decide("/device/approve", machine.read_code(login))
        assert machine.wait_for_exit(login) == 0
        log = machine.folder / "listen.log"
        listener = Process([*COMMAND, "listen", "--exec", "cat"], log=log, env=machine.environment)
        stack.callback(listener.kill_group)
        wait_until(lambda: "Stream is ready" in log.read_text(), "the stream")
        server.command.create_project(server.tenant, "code")
        added = [f"agent:code:{action}" for action in ("read", "claim", "publish")]
        output = server.command.text("agent", "grant", "--tenant", server.tenant, agent, *added)
        assert "gains the added scopes at once" in output
        machine.json("publish", '{"type": "newly.granted"}', "--to", agent, "--project", "code")
        wait_until(lambda: "outcome=acked" in log.read_text(), "the event")
