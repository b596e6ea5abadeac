"""A user's JavaScript project, and a real server that delivers events to it."""

from __future__ import annotations

import os
import shutil
import subprocess
from collections.abc import Iterator
from contextlib import closing, contextmanager
from http.client import HTTPConnection
from pathlib import Path
from urllib.parse import urlsplit

from restante_agent.callbacks.responses import Response
from tests.sdk.js.node_tests import PACKAGE, install_node
from tests.sdk.python.real_server import SdkServer
from tests.support.ports import free_port, is_listening
from tests.support.processes import Process
from tests.support.serving import LiveServer
from tests.support.tls_endpoint import TLSEndpoint
from tests.support.waiting import PATIENCE_SECONDS, wait_until

SOURCES = Path(__file__).with_name("javascript")
SECRET = "s" * 32


class Platform(SdkServer):
    """A server whose tenant requires signatures, and the HTTPS endpoint that it may call."""

    def __init__(self, folder: Path) -> None:
        self.endpoint = TLSEndpoint(folder)
        served = LiveServer.in_folder(folder, settings=self.endpoint.settings)
        super().__init__(served, require_signatures=True)
        self.host_port = 0
        self.gateway = self.endpoint.start_server("127.0.0.1", self.endpoint.port, self._forward)

    def _forward(self, method: str, url: str, headers: dict[str, str], body: bytes) -> Response:
        """Pass a request on to `host_port` without TLS, as a load balancer does."""
        with closing(HTTPConnection("127.0.0.1", self.host_port)) as connection:
            connection.request(method, urlsplit(url).path, body, headers)
            response = connection.getresponse()
            del response.headers["Transfer-Encoding"], response.headers["Content-Length"]
            return response.read(), response.status, dict(response.headers)

    def close(self) -> None:
        self.gateway.shutdown()
        self.gateway.server_close()
        self.served.kill()


class Project:
    """A folder with the programs in `SOURCES` and a copy of the SDK, and an agent to run them as.

    Attributes:
        variables: The environment of every command.
        secrets: Restante's variables, which a build does not get.

    """

    def __init__(self, platform: Platform, folder: Path, node_version: str) -> None:
        self.platform, self.folder, self.port = platform, folder, free_port()
        self.agent = platform.agent("read", "claim", "publish", "memory", "callback")
        shutil.copytree(SOURCES, folder)
        shutil.copytree(PACKAGE, folder / "node_modules/restante-agent")
        self.variables = {
            "PATH": f"{install_node(node_version).parent}:{os.environ['PATH']}",
            "HOME": str(folder / "home"),
            "PORT": str(self.port),
        }
        self.secrets = {
            "RESTANTE_URL": self.agent.url,
            "RESTANTE_CLIENT_ID": self.agent.client_id,
            "RESTANTE_CLIENT_SECRET": self.agent.client_secret,
            "RESTANTE_CALLBACK_SECRET": SECRET,
        }

    def link_packages(self, node_modules: Path) -> None:
        """Make installed packages and their commands available."""
        for package in node_modules.iterdir():
            (self.folder / "node_modules" / package.name).symlink_to(package)

    def run(self, *command: str, with_secrets: bool = True) -> subprocess.CompletedProcess[str]:
        """Run a command that must succeed."""
        done = subprocess.run(
            command,
            cwd=self.folder,
            env=self.variables | (self.secrets if with_secrets else {}),
            capture_output=True,
            text=True,
            check=False,
        )
        assert done.returncode == 0, done.stdout + done.stderr
        return done

    @contextmanager
    def serve(self, *command: str, with_secrets: bool = True) -> Iterator[Process]:
        """Start a web server and wait until it listens. A failure includes its output."""
        env = self.variables | (self.secrets if with_secrets else {})
        host = Process(command, log=self.folder.with_suffix(".log"), env=env, cwd=self.folder)
        try:
            wait_until(lambda: is_listening(self.port) or not host.is_running(), "the host")
            assert host.is_running()
            yield host
        except Exception as error:
            error.add_note(host.tail(60))
            raise
        finally:
            host.kill_group()

    def post(self, path: str) -> int:
        """Post an empty object to the web server, and return the status."""
        with closing(HTTPConnection("127.0.0.1", self.port, PATIENCE_SECONDS)) as connection:
            connection.request("POST", path, "{}", {"Content-Type": "application/json"})
            return connection.getresponse().status

    def check_deliveries(self) -> None:
        """Deliver a concurrent backlog and then single events to `handler.mjs`, and check them."""
        platform, sender = self.platform, self.platform.agent()
        platform.host_port = self.port
        with self.agent.client() as agent, sender.client() as client:

            def publish(key: str) -> str:
                payload = {"sender": sender.client_id, "key": key}
                return client.publish(self.agent.client_id, payload, max_attempts=1).event_id

            def check(key: str, event_id: str) -> None:
                receipt = client.receipts.get(event_id, wait_seconds=30)
                assert (receipt.status, receipt.result) == ("completed", key), receipt
                assert agent.memory.get(key).value == event_id

            backlog = {key: publish(key) for key in "abcdef"}
            url = f"https://localhost:{platform.endpoint.port}/hook"
            callback_id = agent.callbacks.create(url, SECRET).callback_id
            try:
                platform.approve_callback(callback_id)
                for key, event_id in backlog.items():
                    check(key, event_id)
                for key in "gh":
                    check(key, publish(key))
            finally:
                agent.callbacks.delete(callback_id)
            replies = client.events.list().events
            assert sorted(reply.payload["key"] for reply in replies) == list("abcdefgh")
