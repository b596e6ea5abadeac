"""Log in as an agent with the device flow, which a member approves."""

from __future__ import annotations

import re
import sys
import time
from collections.abc import Sequence
from contextlib import closing, nullcontext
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
from tests.sdk.python.command_line import COMMAND, AgentCommand
from tests.sdk.python.real_server import PROJECT, SdkServer
from tests.support.processes import Process
from tests.support.serving import LiveServer, inherit_environment
from tests.support.waiting import wait_until

_STATE = "Library/Application Support" if sys.platform == "darwin" else ".local/state"
CODE = re.compile(r"enter the code +(\S+)")


def get_state_dir(home: Path) -> Path:
    return home / _STATE / "restante-agent"


def log_in_home(
    server: SdkServer, home: Path, agent_id: str, *actions: str, member: InvitedMember | None = None
) -> None:
    """Log a home directory in, without the pauses of `restante-agent login`.

    The login covers these actions in the project (default: read, claim, publish).
    """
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


class LoginMachine(AgentCommand):
    """A machine with a state directory and no client secret."""

    def __init__(
        self,
        server: SdkServer,
        folder: Path,
        variables: dict[str, str] | None = None,
        command: Sequence[str] = COMMAND,
    ) -> None:
        state = {"RESTANTE_STATE_DIR": str(folder / "state")}
        super().__init__(inherit_environment() | state | (variables or {}), command)
        self.server, self.folder = server, folder

    def start_login(self, *args: str) -> Process:
        log = self.folder / "login.log"
        log.unlink(missing_ok=True)
        return self.start("login", "--url", self.server.served.url, *args, log=log)

    def read_code(self, login: Process) -> str:
        found = wait_until(lambda: CODE.search(login.log.read_text()), "the code")
        return found[1]

    def wait_for_exit(self, login: Process) -> int:
        return int(login.popen.wait(60))


def scope_options(*verbs: str) -> list[str]:
    return [part for verb in verbs for part in ("--scope", f"agent:{PROJECT}:{verb}")]
