"""Start the server, both workers, an outbox relay and a webhook receiver, with one tenant."""

from __future__ import annotations

import json
import re
import ssl
import sys
import time
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path
from typing import Any

import httpx2
import trustme
from werkzeug.test import TestResponse

from restante.callbacks.secrets import compute_challenge_response
from restante.members.accounts import create_member
from restante.members.links import create_link
from restante.models.members import LinkPurpose, Role
from restante.permissions.scopes import ScopeAction, TenantScope
from restante_agent import Client, Publication
from tests.blueprints.support.callbacks import SECRET, http
from tests.end_to_end.acceptance.system import KillableServers, system
from tests.restante.egress.servers import serving
from tests.sdk.js.node_tests import environment
from tests.sdk.python.command_line import client_variables
from tests.support.approvals import build_approval
from tests.support.factories import enroll_tenant
from tests.support.http_client import bearer
from tests.support.paths import ROOT
from tests.support.processes import Process
from tests.support.programs.npm import node
from tests.support.serving import RESTANTE
from tests.support.waiting import wait_until
from tests.support.world import Caller

RETENTION_SECONDS = 60
RETENTION_DAYS = str(RETENTION_SECONDS / 86_400)
TOKEN_REUSE_SECONDS = 300
WORKERS = ("python", "javascript")
EMAIL = "admin@example.com"


class Http:
    """An HTTP client that raises an error for an unexpected status."""

    def __init__(self, url: str) -> None:
        self.client = httpx2.Client(
            base_url=url,
            headers={"Connection": "close"},  # Every web worker then gets every kind of request.
            timeout=60,
            verify=False,  # The server has no TLS, and loading the system's certificates is slow.
            trust_env=False,
        )

    def send(self, method: str, path: str, *, status: int = 0, **options: Any) -> httpx2.Response:
        """Send a request. The response must have `status`, or by default any 2xx status."""
        response = self.client.request(method, path, **options)
        is_expected = response.status_code == status if status else response.is_success
        assert is_expected, f"{method} {path}: {response.status_code} {response.text[:400]}"
        return response


class SoakCaller(Caller):
    """A caller that renews its token, because a run outlasts it."""

    _renew_at = 0.0

    @property
    def headers(self) -> dict[str, str]:
        if time.monotonic() >= self._renew_at:
            self.token = self.signed_in("granted").token
            self._renew_at = time.monotonic() + TOKEN_REUSE_SECONDS
        return bearer(self.token)

    def call(self, method: str, path: str, **given: Any) -> TestResponse:
        return super().call(method, path, headers=self.headers, **given)

    def create_agent(self, name: str, **fields: Any) -> SoakCaller:
        grants = [f"agent:*:{action.value}" for action in ScopeAction]
        created = self.call_json("POST", "admin/agents", name=name, grants=grants, **fields)
        return SoakCaller(self.client, created["client_id"], created["client_secret"])

    def publish_to(self, to: str, kind: str = "echo", **fields: Any) -> str:
        """Publish one event, and return its ID."""
        fields.setdefault("payload", {})
        return str(self.publish(recipients=[to], type=kind, **fields)[0]["event_id"])

    def wait_for(self, event_id: str, status: str = "completed") -> None:
        wait_until(
            lambda: self.call_json("GET", f"events/{event_id}?wait_seconds=30")["status"] == status,
            f"{event_id} to be {status}",
            timeout_seconds=RETENTION_SECONDS,
            interval_seconds=0.5,
        )


class Console(Http):
    """A member's browser."""

    def __init__(self, url: str, link: str) -> None:
        super().__init__(url)
        self._csrf = self._read_csrf(link)
        self.submit(link)
        self._csrf = self._read_csrf("/account")

    def submit(self, path: str, *, status: int = 303, **form: str) -> httpx2.Response:
        return self.send("POST", path, status=status, data={"csrf": self._csrf, **form})

    def _read_csrf(self, path: str) -> str:
        return str(re.findall(r'name="csrf" value="([^"]+)"', self.send("GET", path).text)[0])


class SoakReceiver:
    """The HTTPS server that receives webhooks and members' notifications."""

    def __init__(self, stack: ExitStack, ca_file: Path) -> None:
        authority = trustme.CA()
        authority.cert_pem.write_to_path(str(ca_file))
        self._server = stack.enter_context(serving(authority, self._respond, name="localhost"))
        self.address = f"localhost:{self._server.port}"
        self.notified_at = time.monotonic()

    def _respond(self, connection: ssl.SSLSocket) -> None:
        head, _, body = self._server.requests.pop().partition(b"\r\n\r\n")
        response = http(b"")
        if head.startswith(b"POST /member"):
            self.notified_at = time.monotonic()
        elif "challenge" in (message := json.loads(body)):
            proof = compute_challenge_response(SECRET, message["challenge"])
            response = http(json.dumps({"challenge_response": proof}).encode())
        elif message.get("type") == "fail" and message["claim_generation"] == 1:
            response = http(b"planned failure", status=500)
        connection.sendall(response)


class Installation:
    """The running processes, and the clients with which the traffic calls them."""

    def __init__(self, stack: ExitStack, servers: KillableServers, receiver: SoakReceiver) -> None:
        self._stack, self.servers, self.receiver = stack, servers, receiver
        self.folder, self.url = servers.folder, servers.served.url
        self.database = servers.served.database
        self.web = Http(self.url)
        stack.callback(self.web.client.close)
        self.outbox = self.folder / "outbox.db"
        self.programs: dict[str, Process] = {}

        tenant_id, self.admin = self.create_tenant("soak")
        self.member = self.database.run(
            lambda s: create_member(s, tenant_id, email=EMAIL, role=Role.TENANT_ADMIN)
        )
        self.agents = {
            name: self.admin.create_agent(name, capabilities=["work"] if name in WORKERS else [])
            for name in (
                *WORKERS,
                "sender",
                "offline",
                "people",
                "webhook",
                "mcp",
                "manual",
                "idle",
            )
        }
        sender = self.agents["sender"]
        self.sdk = stack.enter_context(
            Client(self.url, sender.id, sender.secret, max_retries=0, timeout=60, sign=False)
        )
        self.console = self.sign_in()
        stack.callback(self.console.client.close)
        self._configure()
        self.register_callback(self.agents["webhook"], "deliver")
        self.sdk.rooms.create("everyone", WORKERS, project="main")
        tick = Publication(recipients=WORKERS, project="main", type="tick", payload={})
        self.schedule_id = self.sdk.schedules.create("tick", "* * * * *", tick).schedule_id
        source = {"name": "github", "project": "main", "scheme": "github", "secret": SECRET}
        self.source = self.admin.call_json("POST", "admin/sources", recipients=WORKERS, **source)
        self._start_programs()

    def create_tenant(self, name: str) -> tuple[bytes, SoakCaller]:
        """Create a tenant with the project `main`. Return its ID and a service with all scopes."""
        tenant = enroll_tenant(self.database, "main", name=name)
        admin = tenant.service(*(scope.value for scope in TenantScope))
        client = self.servers.served.client
        return tenant.id, SoakCaller(client, admin.public_id, admin.client_secret)

    def sign_in(self) -> Console:
        """Start a session. A new link replaces an unused one, so only one thread may call this."""
        secret = self.database.run(lambda s: create_link(s, self.member, LinkPurpose.SIGN_IN))
        return Console(self.url, f"/sign-in/{secret}")

    def register_callback(self, agent: SoakCaller, mode: str) -> str:
        """Register and approve a webhook, and return its ID."""
        url = f"https://{self.receiver.address}/{agent.id}"
        created = agent.call_json("POST", "agents/me/callbacks", url=url, secret=SECRET, mode=mode)
        self.admin.call_json(
            "POST", f"admin/callbacks/{created['callback_id']}/approve", **build_approval(created)
        )
        return str(created["callback_id"])

    def _configure(self) -> None:
        call = self.admin.call_json
        call(
            "PATCH",
            "admin/projects/main",
            keep_payload_seconds=RETENTION_SECONDS,
            backoff={"base_seconds": 1, "max_seconds": 1},
        )
        call("PATCH", f"admin/agents/{self.agents['people'].id}", answered_by=[EMAIL])
        call("PATCH", f"admin/agents/{self.agents['manual'].id}", max_claims_per_hour=100_000)
        for name in WORKERS:
            call("PATCH", f"admin/agents/{self.agents[name].id}", a2a=True)
        url = f"https://{self.receiver.address}/member"
        self.console.submit("/account/notifications", format="ntfy", url=url)

    def _start_programs(self) -> None:
        script = Path(__file__).with_name("worker.mjs")
        # V8 would otherwise enlarge its young generation in steps of many megabytes.
        flags = ("--expose-gc", "--max-semi-space-size=1")
        command = RESTANTE.with_name("restante-agent")
        self._start(
            "python", self.agents["python"], sys.executable, "-m", "tests.simulations.soak.worker"
        )
        self._start("javascript", self.agents["javascript"], node(), *flags, script)
        init = self._start("relay", self.admin, command, "outbox", "init")
        assert init.popen.wait(60) == 0, init.tail()
        self._start(
            "relay", self.admin, command, "outbox", "relay", "--retention-days", RETENTION_DAYS
        )

    def _start(self, name: str, caller: SoakCaller, *argv: str | Path) -> Process:
        variables = {
            **client_variables(self.url, caller.id, caller.secret, self.folder / name),
            "RESTANTE_OUTBOX_DATABASE_URL": f"sqlite:///{self.outbox}",
        }
        log = self.folder / f"{name}.log"
        process = self.programs[name] = Process(argv, log=log, env=environment(variables), cwd=ROOT)
        self._stack.callback(process.kill_group)
        return process


@contextmanager
def install(backend: str, folder: Path) -> Iterator[Installation]:
    """Run an installation in a folder. Raise Unavailable without the database or Node.js."""
    with ExitStack() as stack:
        receiver = SoakReceiver(stack, folder / "ca.pem")
        settings = {
            "RESTANTE_RETENTION_DAYS": RETENTION_DAYS,
            "RESTANTE_ARCHIVE_DAYS": RETENTION_DAYS,
            "RESTANTE_RATE_LIMIT_PER_SECOND": "1000",
            "RESTANTE_SESSION_LIFETIME_SECONDS": "2592000",
            "RESTANTE_EGRESS_ALLOW": receiver.address,
            "RESTANTE_EGRESS_CA_FILE": str(folder / "ca.pem"),
        }
        servers = stack.enter_context(system(backend, folder, seed=0, settings=settings))
        served = servers.served
        wait_until(lambda: len(served.worker_pids()) == served.workers, "all web workers")
        yield Installation(stack, servers, receiver)
