"""A real server that has everything that its secret key protects, and a real endpoint to call."""

from __future__ import annotations

import hmac
import sys
from collections.abc import Iterator, Mapping
from contextlib import ExitStack, contextmanager
from pathlib import Path

from werkzeug.test import TestResponse

from restante_agent import Delivery
from restante_agent.callbacks import Receiver
from restante_agent.callbacks.responses import Response
from tests.blueprints.console.support.html import parse
from tests.blueprints.support.callbacks import SECRET
from tests.sdk.python.logins import InvitedMember
from tests.support.approvals import build_approval
from tests.support.deployment import Deployment
from tests.support.processes import Process
from tests.support.serving import LiveServer, environment
from tests.support.tls_endpoint import TLSEndpoint
from tests.support.world import verbs

EMAIL = "ops@example.com"
HEADERS = {"X-Gateway": "the-token-of-the-gateway"}


class Installation:
    """A server with an approved callback, a source and a member who has a notification URL.

    Attributes:
        requests: The URL of every request that the endpoint has received.
        handled: The type of every event that the callback's handler has run for.
    """

    def __init__(self, folder: Path, database_url: str | None, stack: ExitStack) -> None:
        self.folder, self._stack = folder, stack
        self.requests: list[str] = []
        self.handled: list[str] = []
        self._receiver = Receiver(self._handle, secrets=[SECRET])
        self.endpoint = TLSEndpoint(folder)
        server = self.endpoint.start_server("127.0.0.1", self.endpoint.port, self._respond)
        stack.callback(server.server_close)
        stack.callback(server.shutdown)
        self.served = stack.enter_context(
            LiveServer.in_folder(folder, database_url, settings=self.endpoint.settings)
        )
        self.deployment = Deployment(self.served, grants=verbs("*", "read", "claim", "callback"))
        self.tenant = self.deployment.tenant.public_id
        callback = self.register_callback().json
        self.callback_id = callback["callback_id"]
        admin = self.deployment.add_service("tenant:callbacks:write")
        admin.call_json(
            "POST", f"admin/callbacks/{self.callback_id}/approve", **build_approval(callback)
        )
        options = ("--name=forge", "--scheme=github", "--recipient=a", f"--tenant={self.tenant}")
        self.source = self.served.command.json("source", "create", *options)
        member = self.sign_in(self.served, EMAIL)
        member.post("/account/notifications", **self._build_channel_form(member))

    def register_callback(self) -> TestResponse:
        url = f"https://localhost:{self.endpoint.port}/hook"
        body = {"url": url, "secret": SECRET, "mode": "deliver", "headers": HEADERS}
        return self.deployment.agent.post("A/callbacks", body)

    def send_webhook(self, secret: str) -> TestResponse:
        body = b'{"action": "opened"}'
        headers = {
            "Content-Type": "application/json",
            "X-GitHub-Event": "issues",
            "X-GitHub-Delivery": "1",
            "X-Hub-Signature-256": f"sha256={hmac.digest(secret.encode(), body, 'sha256').hex()}",
        }
        path = self.source["url"].removeprefix(self.served.url)
        return self.served.client.post(path, data=body, headers=headers)

    def sign_in(self, served: LiveServer, email: str) -> InvitedMember:
        """Invite a tenant admin, and open their account's page."""
        member = InvitedMember(served, self.tenant, email, timeout=60)
        self._stack.callback(member.http.close)
        member.page = parse(member.http.get("/account").text)
        return member

    def start_shell(self, commands: str, variables: Mapping[str, str]) -> Process:
        """Start commands of a guide in a shell that has only these settings."""
        unset = {"RESTANTE_INSTANCE": "", "RESTANTE_SECRET_KEY": ""}
        env = environment("", {**unset, **variables})
        env |= {"HOME": str(self.folder), "TMPDIR": str(self.folder)}
        env["PATH"] = f"{Path(sys.executable).parent}:{env['PATH']}"
        log = self.folder / "guide.log"
        process = Process(["sh", "-euc", commands], log=log, env=env, cwd=self.folder)
        self._stack.callback(process.kill_group)
        return process

    def _build_channel_form(self, member: InvitedMember) -> dict[str, str]:
        url = f"https://localhost:{self.endpoint.port}/phone"
        return {**member.page.form("/account/notifications"), "format": "ntfy", "url": url}

    def _handle(self, delivery: Delivery) -> None:
        self.handled.append(delivery.event.type)

    def _respond(self, method: str, url: str, headers: dict[str, str], body: bytes) -> Response:
        self.requests.append(url)
        if url.endswith("/phone"):
            return Response(b"", 200, {})
        return self._receiver.respond(method, url, headers, body)


@contextmanager
def open_installation(folder: Path, database_url: str | None = None) -> Iterator[Installation]:
    """Start an installation, by default on SQLite."""
    with ExitStack() as stack:
        yield Installation(folder, database_url, stack)
