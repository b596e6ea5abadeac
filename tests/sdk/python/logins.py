"""Log a home directory in as an agent, without the pauses of `restante-agent login`."""

from __future__ import annotations

import json
import os
import re
import subprocess
import sys
import time
from contextlib import closing, nullcontext
from dataclasses import dataclass, field
from pathlib import Path
from random import Random
from typing import Any
from uuid import uuid4

import httpx2

from restante_agent.auth.login import log_in
from restante_agent.auth.store import SavedLogin
from restante_agent.protocol.network import find_route
from restante_agent.protocol.transport import Transport
from tests.blueprints.console.support.html import Element, parse
from tests.sdk.python.real_server import COMMAND, PROJECT, SdkServer
from tests.support.processes import Process
from tests.support.serving import LiveServer
from tests.support.waiting import wait_until

_STATE = "Library/Application Support" if sys.platform == "darwin" else ".local/state"
CODE = re.compile(r"enter the code +(\S+)")


def get_state_dir(home: Path) -> Path:
    return home / _STATE / "restante-agent"


def log_in_home(
    server: SdkServer, home: Path, agent_id: str, *actions: str, member: InvitedMember | None = None
) -> None:
    """Run the device flow for these actions in the project (default: read, claim, publish)."""
    url = server.served.settings["RESTANTE_PUBLIC_URL"]
    person = member or InvitedMember(server.served, server.tenant, f"{uuid4()}@example.com")
    exchange = log_in(
        url,
        agent_id,
        scopes=[f"agent:{PROJECT}:{action}" for action in actions or ("read", "claim", "publish")],
        host="laptop",
        show_codes=lambda codes: person.decide("/device/approve", codes.user_code),
        open_store=lambda _: SavedLogin(url, agent_id, base=get_state_dir(home), environ={}),
        wall=time.time,
        random=Random(),
    )
    with (
        nullcontext() if member else closing(person.http),
        closing(Transport(None, time.monotonic, route=find_route(url))) as transport,
    ):
        transport.run(exchange, sleep=lambda _: None)


class InvitedMember:
    """A browser without JavaScript, signed in with an invitation link."""

    def __init__(
        self,
        served: LiveServer,
        tenant: str,
        email: str,
        *,
        role: str = "tenant_admin",
        **options: Any,
    ) -> None:
        link = served.command.json(
            "member", "invite", "--tenant", tenant, "--email", email, "--role", role
        )["url"]
        url = served.settings["RESTANTE_PUBLIC_URL"]
        self.http = httpx2.Client(base_url=url, follow_redirects=True, **options)
        self.page = parse(self.http.get(link).text)
        action = link.removeprefix(url)
        self.post(action, csrf=self.page.one("input", name="csrf").attributes["value"])

    def post(self, action: str, **fields: str) -> Element:
        answer = self.http.post(action, data=fields)
        assert answer.status_code == 200, answer.text
        self.page = parse(answer.text)
        return self.page

    def send(self, action: str, **values: str) -> None:
        self.post(action, **{**self.page.form(action), **values})

    def decide(self, action: str, code: str, *, agent: str | None = None, **typed: str) -> None:
        self.page = parse(self.http.get("/device", params={"user_code": code}).text)
        if agent is not None:
            self.send("/device", agent=agent)
        same = {"same": "yes"} if action == "/device/approve" else {}
        self.send(action, **same, **typed)


@dataclass
class LoginMachine:
    """A machine with a state directory and no client secret."""

    server: SdkServer
    folder: Path
    variables: dict[str, str] = field(default_factory=dict)
    command: tuple[str, ...] = tuple(COMMAND)

    @property
    def environment(self) -> dict[str, str]:
        inherited = {k: v for k, v in os.environ.items() if not k.startswith("RESTANTE_")}
        return {
            **inherited,
            "RESTANTE_STATE_DIR": str(self.folder / "state"),
            **self.variables,
        }

    def start(self, *args: str) -> Process:
        log = self.folder / "login.log"
        log.unlink(missing_ok=True)
        url = self.server.served.url
        return Process([*self.command, "login", "--url", url, *args], log=log, env=self.environment)

    def read_code(self, login: Process) -> str:
        found = wait_until(lambda: CODE.search(login.log.read_text()), "the code")
        return found[1]

    def wait_for_exit(self, login: Process) -> int:
        return int(login.popen.wait(60))

    def run(self, *args: str, stdin: str = "") -> subprocess.CompletedProcess[str]:
        return subprocess.run(
            [*self.command, *args],
            input=stdin,
            capture_output=True,
            text=True,
            check=False,
            timeout=90,
            env=self.environment,
        )

    def json(self, *args: str, code: int = 0) -> Any:
        process = self.run(*args, "--json")
        assert process.returncode == code, process.stdout + process.stderr
        return json.loads(process.stdout)


def scope_options(*verbs: str) -> list[str]:
    return [part for verb in verbs for part in ("--scope", f"agent:{PROJECT}:{verb}")]
