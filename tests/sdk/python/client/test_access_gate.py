"""Both SDKs behind a gate that redirects to a login page unless a request has two headers."""

from __future__ import annotations

import json
import shlex
import sqlite3
import subprocess
from collections.abc import Iterator
from contextlib import closing
from dataclasses import replace
from pathlib import Path

import anyio
import pytest

from restante_agent import Client, ConfigurationError, Publication
from restante_agent.callbacks import make_key_fetcher
from restante_agent.cli.env_file import read_env_file
from restante_agent.errors import IntermediaryError
from restante_agent.outbox import enqueue
from restante_agent.protocol.network import find_route
from restante_agent.runner.listener.environment import remove_secrets
from restante_server.cli.proxy_check import check_proxy
from restante_server.config import check_origin
from tests.docs.pages import find_blocks
from tests.sdk.js.node_tests import PACKAGE
from tests.sdk.python.command_line import COMMAND
from tests.sdk.python.real_server import PROJECT, Account, SdkServer
from tests.support.ports import free_port, is_free
from tests.support.processes import Process
from tests.support.programs import debian
from tests.support.programs.npm import node
from tests.support.programs.unavailable import skip_if_unavailable
from tests.support.waiting import wait_until

pytestmark = pytest.mark.slow

VARIABLE, SECRET, GUIDE = "RESTANTE_HEADERS", "TOKEN_SECRET", "customize-a-deployment"
HEADERS = f"CF-Access-Client-Id: TOKEN_ID\nCF-Access-Client-Secret: {SECRET}"
MALFORMED = [SECRET, f"{SECRET}:", f"A B: {SECRET}", f"A: {SECRET}é", f"A: {SECRET}\rB: c"]
MALFORMED += [f"{name}: {SECRET}" for name in ("authorization", "Host", "Proxy-Authorization")]
MISTAKES = [*MALFORMED, f"A: b\na: {SECRET}", rf"A: b\nC: {SECRET}", f"Signature: {SECRET}"]
JAVASCRIPT = """
import { inspect } from "node:util";
import { Client } from "./node.js";

for (const variables of JSON.parse(process.argv[1])) {
  Object.assign(process.env, variables);
  try {
    const client = new Client({ maxRetries: 0, state: "memory" });
    await client.inbox.stats();
    for await (const frame of await client.subscribe()) break;
    console.log(JSON.stringify(`passed ${inspect([client, client.core], { depth: 9 })}`));
  } catch (error) {
    console.log(JSON.stringify(inspect(error)));
  }
}
"""


@pytest.fixture
def account(real_server: SdkServer, tmp_path: Path) -> Iterator[Account]:
    """Start the gate, and return an agent that connects through it."""
    port, kinds = free_port(), ("client_body", "proxy", "fastcgi", "uwsgi", "scgi")
    (tmp_path / "nginx.conf").write_text(f"""
        daemon off; master_process off; pid pid; events {{}}
        http {{
            {" ".join(f"{kind}_temp_path {kind};" for kind in kinds)}
            server {{
                listen 127.0.0.1:{port}; access_log off;
                if ($http_cf_access_client_id != TOKEN_ID) {{ return 302 /login; }}
                if ($http_cf_access_client_secret != {SECRET}) {{ return 302 /login; }}
                location / {{ proxy_http_version 1.1; proxy_pass {real_server.served.url}; }}
            }}
        }}""")
    options = ["-p", str(tmp_path), "-e", "stderr", "-c", "nginx.conf"]
    nginx = Process([*skip_if_unavailable(debian.nginx), *options], log=tmp_path / "nginx.log")
    try:
        wait_until(lambda: not is_free(port), "nginx to listen")
        yield replace(real_server.agent(), url=f"http://127.0.0.1:{port}")
    finally:
        nginx.kill_group()


def run(account: Account, home: Path, *argv: str, **variables: str) -> str:
    env = account.environment(home / "state") | {"HOME": str(home)} | variables
    done = subprocess.run(
        argv,
        env=env,
        cwd=PACKAGE,
        input="",
        capture_output=True,
        text=True,
        timeout=90,
        check=False,
    )
    assert SECRET not in done.stdout + done.stderr
    return done.stdout or done.stderr


def test_python_and_doctor_pass_the_gate(account: Account, monkeypatch: pytest.MonkeyPatch) -> None:
    async def read_stats() -> None:
        async with account.async_client() as client:
            await client.inbox.stats()

    with account.client(max_retries=0) as client, pytest.raises(IntermediaryError, match=VARIABLE):
        client.inbox.stats()
    assert VARIABLE in str(list(check_proxy(account.url, {})))
    monkeypatch.setenv(VARIABLE, f"\n {HEADERS}\n".replace("\n", "\r\n"))
    with account.client() as client, client.subscribe() as stream:
        assert next(iter(stream))
    anyio.run(read_stats)
    assert make_key_fetcher(account.url)()["keys"]
    assert "Cannot reach" not in str(list(check_proxy(account.url, {})))


def test_headers_belong_to_one_origin(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv(VARIABLE, HEADERS)
    route = find_route("http://localhost:80")
    assert route.get_headers("http://localhost:80/a")
    assert not route.get_headers("http://localhost:8000/a")
    assert SECRET not in repr(route)


@pytest.mark.parametrize("text", MISTAKES)
def test_mistake_is_reported_without_the_value(text: str, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv(VARIABLE, text)
    with pytest.raises(ConfigurationError, match=rf"Line \d of {VARIABLE}") as raised:
        Client("http://localhost", "agt_1", "secret")
    findings = str(list(check_proxy("http://127.0.0.1:9", {})))
    assert SECRET not in f"{raised.value} {findings}"
    assert VARIABLE in findings or text not in MALFORMED


def test_javascript_passes_the_gate(account: Account, tmp_path: Path) -> None:
    cases = [{VARIABLE: text} for text in (HEADERS, "", *MISTAKES)]
    cases.append({"RESTANTE_URL": "http://192.168.1.20"})
    program = [skip_if_unavailable(node), "--input-type=module", "--eval", JAVASCRIPT]
    output = run(account, tmp_path, *program, json.dumps(cases))
    passed, blocked, *mistakes, plain = map(json.loads, output.splitlines())
    assert passed.startswith("passed")
    assert f"set {VARIABLE}" in blocked
    assert all(error.startswith("ConfigurationError: Line") for error in mistakes)
    assert GUIDE in plain


def test_plain_http_error_names_the_guide() -> None:
    with pytest.raises(ValueError, match=GUIDE):
        check_origin("http://192.168.1.20:8000")
    with pytest.raises(ConfigurationError, match=GUIDE):
        Client("http://192.168.1.20:8000", "agt_1", "secret")


def test_command_inherits_headers_unless_its_credentials_are_withheld() -> None:
    assert remove_secrets({VARIABLE: HEADERS}) == {VARIABLE: HEADERS}
    assert remove_secrets({VARIABLE: HEADERS, "RESTANTE_CLIENT_SECRET": "a"}) == {}


def test_hook_and_handler_pass_the_gate(
    real_server: SdkServer, account: Account, tmp_path: Path
) -> None:
    with real_server.agent().client(state_dir=tmp_path) as sender:
        sender.publish(Publication(recipients=[account.client_id], payload={"type": "n"}))
    output = run(account, tmp_path, *COMMAND, "connect", "claude", "--json", **{VARIABLE: HEADERS})
    settings = json.loads(json.loads(output)["files"][0]["settings"])
    _, *options = settings["mcpServers"]["restante"]["args"]
    assert "1 " in run(account, tmp_path, *COMMAND, "wake", *options)
    assert "No such option" not in run(account, tmp_path, *COMMAND, "mcp", *options)
    options += ["--until-empty", "--pass-credentials", "--exec", shlex.join([*COMMAND, "stats"])]
    assert "acked 1" in run(account, tmp_path, *COMMAND, "listen", *options)


def test_service_advice_and_guide_give_a_valid_env_file(account: Account, tmp_path: Path) -> None:
    install = shlex.join([*COMMAND, "service", "install", "--print", "--", "listen", "--exec=cat"])
    output = run(account, tmp_path, "sh", "-c", f"{install} 2>&1", **{VARIABLE: HEADERS})
    (advice,) = (part for part in output.split("`") if part.startswith("(umask"))
    run(account, tmp_path, "sh", "-c", advice, **{VARIABLE: HEADERS})
    (path,) = tmp_path.glob(".restante-*.env")
    assert read_env_file(path)[VARIABLE] == HEADERS
    path.write_text(*find_blocks("Send headers to an access gate", "sh", page=GUIDE))
    assert read_env_file(path) == {VARIABLE: HEADERS}


def test_harness_never_inherits_headers(account: Account, tmp_path: Path) -> None:
    (program := tmp_path / "claude").write_text(f"#!/bin/sh\nenv > {tmp_path}/seen\n")
    program.chmod(0o755)
    variables = {VARIABLE: HEADERS, "PATH": f"{tmp_path}:/usr/bin:/bin"}
    options = ["--harness=claude", "--prompt=x", "--pass-credentials", "--until-empty"]
    run(account, tmp_path, *COMMAND, "listen", *options, **variables)
    assert SECRET not in (tmp_path / "seen").read_text()


def test_wake_without_headers_exits_with_the_remedy(account: Account, tmp_path: Path) -> None:
    done = account.run("wake", "--exit-code=2", state=tmp_path)
    assert (done.returncode, VARIABLE in done.stderr) == (3, True)


def test_relay_and_publish_pass_the_gate_with_titles(
    account: Account, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    path, headers = tmp_path / "shop.db", {VARIABLE: HEADERS}
    url, to = f"--database-url=sqlite:///{path}", account.client_id
    run(account, tmp_path, *COMMAND, "outbox", "init", url)
    with closing(sqlite3.connect(path)) as connection, connection:
        event = Publication(recipients=to, project=PROJECT, type="t", payload={}, title="Relayed")
        enqueue(connection, event)
    blocked = account.start("outbox", "relay", url, state=tmp_path, log=tmp_path / "relay.log")
    try:
        wait_until(lambda: VARIABLE in blocked.tail(), "the remedy")
    finally:
        blocked.stop()
    run(account, tmp_path, *COMMAND, "outbox", "relay", "--until-empty", url, **headers)
    publish = ["publish", f"--to={to}", "--type=t", "{}", "--title=Typed"]
    assert "evt_" in run(account, tmp_path, *COMMAND, *publish, **headers)
    monkeypatch.setenv(VARIABLE, HEADERS)
    with account.client() as client:
        assert [event.title for event in client.claim(limit=3).events] == ["Relayed", "Typed"]


def test_env_file_keeps_the_spaces_of_a_multiline_value(tmp_path: Path) -> None:
    (path := tmp_path / ".env").touch(0o600)
    path.write_text('  # YAML\n \n  A="a: \r\n  b: 1" \n')
    assert read_env_file(path) == {"A": "a: \n  b: 1"}


def test_env_file_may_have_comments_and_spaces(tmp_path: Path) -> None:
    (path := tmp_path / ".env").touch(0o600)
    path.write_text('A=one # first\r\nB = "t # wo"\nC=#th#ree\nD= # empty\n')
    assert read_env_file(path) == {"A": "one", "B": "t # wo", "C": "#th#ree", "D": ""}
