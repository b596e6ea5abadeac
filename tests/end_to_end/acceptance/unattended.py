"""A server with a GitHub webhook, a laptop that is logged in, and a member who gets notified."""

from __future__ import annotations

import json
from collections.abc import Sequence
from contextlib import ExitStack
from pathlib import Path

from sqlalchemy import select

from restante.models.inbox import InboxOutage
from restante_agent.types import EventDetail
from tests.end_to_end.acceptance.github_bodies import Body, find_body
from tests.end_to_end.acceptance.github_sender import GitHubSender
from tests.end_to_end.acceptance.stepped_model import PATIENCE_SECONDS, Push, SteppedModel
from tests.sdk.python.command_line import COMMAND
from tests.sdk.python.harness.workstation import Workstation
from tests.sdk.python.real_server import Account
from tests.support.factories import enroll_tenant
from tests.support.phone import open_phone
from tests.support.processes import Process
from tests.support.programs.mcp_clients.launch import claude_code_variables
from tests.support.programs.ntfy import run_ntfy
from tests.support.programs.unavailable import skip_if_unavailable
from tests.support.scripted_model import Json, serve_model
from tests.support.serving import Serve
from tests.support.waiting import wait_until
from tests.support.world import verbs

MEMBER = "maintainer@example.com"


class LoggedInWorkstation(Workstation):
    """A workstation that has a device login instead of a client secret."""

    def build_environment(self) -> dict[str, str]:
        variables = super().build_environment()
        del variables["RESTANTE_CLIENT_SECRET"]
        return variables

    def start_login(self) -> Process:
        log = self.home / "login.log"
        login = Process([*COMMAND, "login"], log=log, env=self.build_environment())
        self.stack.callback(login.stop)
        return login

    def use_subscription(self) -> None:
        """Configure both harnesses. Claude Code knows usage limits only with a subscription."""
        self.configure(self.model.url)
        variables = claude_code_variables(self.model.url) | {"CLAUDE_CODE_MAX_RETRIES": "0"}
        variables["CLAUDE_CODE_OAUTH_TOKEN"] = variables.pop("ANTHROPIC_AUTH_TOKEN")
        self.write(".claude/settings.json", json.dumps({"env": variables}))


class UnattendedSystem:
    """Everything that a person sets up before leaving. No listener runs yet."""

    def __init__(self, stack: ExitStack, serve: Serve, database_url: str, folder: Path) -> None:
        self._ntfy = stack.enter_context(run_ntfy(folder))
        settings = {"RESTANTE_INSTANCE": str(folder / "instance"), **self._ntfy.settings}
        workers = 1 if database_url.startswith("sqlite") else 2
        self.server = serve(database_url, workers=workers, settings=settings)
        self._tenant = enroll_tenant(self.server.database, "demo")
        self._run("project update demo --backoff 1 2")
        invitation = self._run(f"member invite --email {MEMBER} --role tenant_admin")
        reviewer, approvals = self._create_agent("reviewer"), self._create_agent("approvals")
        self._run(f"agent update approvals --answered-by {MEMBER}")
        source = self._run(
            "source create --name github --scheme github --project demo --recipient reviewer"
            " --ordering-key-pointer /pull_request/number"
        )
        self._github = GitHubSender(source["url"], source["secret"])
        self._event_ids: dict[Push, str] = {}
        self.inbox = stack.enter_context(reviewer.client())
        self.approvals = stack.enter_context(approvals.client())

        self.model = SteppedModel()
        stack.enter_context(serve_model(self.model))
        self.laptop = LoggedInWorkstation(folder / "home", reviewer, self.inbox, self.model, stack)
        self.laptop.folder.mkdir(parents=True)
        self.laptop.use_subscription()
        self.phone = stack.enter_context(open_phone(invitation["url"]))
        self.phone.approve_login(self.laptop.start_login())
        self.phone.turn_on_notifications(self._ntfy.url, self._ntfy.token)

    def _run(self, command: str) -> dict[str, str]:
        return self.server.command.json(*command.split(), "--tenant", self._tenant.public_id)

    def _create_agent(self, name: str) -> Account:
        created = self._tenant.agent(*verbs("demo", "read", "claim", "publish"), name=name)
        return Account(self.server.url, created.public_id, created.client_secret)

    def deliver(self, pushes: Sequence[Push]) -> None:
        """Send a signed copy of GitHub's example webhook for each push, to the empty inbox."""
        body = skip_if_unavailable(lambda: find_body("pull_request", "synchronize"))
        pulls = (
            body.payload["pull_request"] | {"number": push.pull_request, "title": push.title}
            for push in pushes
        )
        self._github.deliver_all(
            [Body(body.name, {**body.payload, "pull_request": pull}) for pull in pulls]
        )
        for push, event in zip(pushes, self.inbox.events.list(limit=100).events, strict=True):
            assert (event.status, event.raw["producer"]["signed"]) == ("pending", True)
            self._event_ids[push] = event.event_id

    def wait_for_event(self, push: Push, status: str) -> EventDetail:
        def find() -> EventDetail | None:
            event = self.inbox.events.get(self._event_ids[push])
            return event if event.status == status else None

        return wait_until(find, f"{push} to be {status}", timeout_seconds=PATIENCE_SECONDS)

    def read_outage_reason(self) -> str:
        """Return the reason that the console would show. The API does not have it."""
        with self.server.database.engine.connect() as connection:
            return str(connection.execute(select(InboxOutage.reason)).scalar_one())

    def wait_for_notifications(self, count: int) -> list[Json]:
        """Return all messages that the member has received, once there are at least `count`."""
        read = self._ntfy.read_messages
        wait_until(lambda: len(read()) >= count, "a message", timeout_seconds=PATIENCE_SECONDS)
        return read()
