"""Follow "Restore a backup" from top to bottom on a new machine, while an outbox relay runs."""

from __future__ import annotations

import shutil
import sys
from collections.abc import Iterator
from contextlib import ExitStack
from pathlib import Path

import pytest

from tests.docs.pages import Block, blocks, find_blocks
from tests.sdk.python.outbox.relaying import Outbox
from tests.sdk.python.real_server import SdkServer
from tests.support.paths import ROOT
from tests.support.processes import Process
from tests.support.serving import SECRET_KEY, LiveServer, environment
from tests.support.waiting import wait_until

pytestmark = pytest.mark.slow

PAGE = "upgrade-and-back-up"
THIS_FILE = "tests/end_to_end/acceptance/test_recovery.py"


class Site:
    """A server in a home folder, and a shop whose relay publishes to an agent."""

    def __init__(self, home: Path, served: LiveServer, stack: ExitStack) -> None:
        server = SdkServer(served)
        self.home, self.served, self.stack = home, served, stack
        self.agent, self.shop = server.agent(), server.service("tenant:events:publish")
        self.outbox = Outbox(f"sqlite:///{home}/shop.db", stack)
        self.relay = self._start_relay()

    def enqueue(self, status: str, price: int) -> None:
        """Commit an order's next status, and a price that supersedes the earlier ones."""
        event = {"recipients": [self.agent.client_id]}
        order = {"type": "order", "payload": {"value": status}, "ordering_key": "order-1"}
        offer = {"type": "price", "payload": {"value": price}, "supersedes_key": "price"}
        self.outbox.add(**{status: event | order, f"price-{price}": event | offer})

    def wait_for_relay(self) -> None:
        """Wait until a running relay has sent every row."""
        wait_until(
            lambda: not self.relay.is_running() or not self.outbox.list_unsent(),
            "the relay",
            timeout_seconds=120,
        )

    def follow(self, commands: str, **variables: str) -> None:
        """Run a block of the guide. The test takes the place of systemd."""
        script, _, last = commands.rpartition("\n")
        if last == "systemctl stop restante-outbox":
            self._run(script, variables)
            assert self.relay.stop() == 0, self.relay.tail()
        elif last == "systemctl start restante-outbox":
            self._run(script, variables)
            self.relay = self.relay if self.relay.is_running() else self._start_relay()
        elif last.endswith("restante serve"):
            self.served.process = self._start(f"{commands} --port {self.served.port}", variables)
            self.served.wait_until_ready()
        else:
            self._run(commands, variables)

    def _run(self, commands: str, variables: dict[str, str]) -> None:
        process = self._start(commands, variables)
        assert process.popen.wait(120) == 0, process.tail()

    def _start(self, commands: str, variables: dict[str, str]) -> Process:
        """Start commands with no settings for the server but those in `instance/`."""
        settings = {"RESTANTE_INSTANCE": str(self.home / "instance"), "RESTANTE_SECRET_KEY": ""}
        env = environment("", settings | variables)
        env |= {"HOME": str(self.home), "PATH": f"{Path(sys.executable).parent}:{env['PATH']}"}
        log = self.home / "guide.log"
        process = Process(["sh", "-euc", commands], log=log, env=env, cwd=self.home)
        self.stack.callback(process.kill_group)
        return process

    def _start_relay(self) -> Process:
        words = ("outbox", "relay", "--database-url", self.outbox.url)
        relay = self.shop.start(*words, state=self.home, log=self.home / "relay.log")
        self.stack.callback(relay.kill_group)
        return relay


@pytest.fixture
def site(tmp_path: Path) -> Iterator[Site]:
    instance = tmp_path / "instance"
    instance.mkdir(mode=0o700)
    (instance / "secret.key").touch(mode=0o600)
    (instance / "secret.key").write_text(SECRET_KEY)
    with LiveServer.in_folder(instance) as served, ExitStack() as stack:
        yield Site(tmp_path, served, stack)


def list_restore_steps() -> list[Block]:
    """Return the page's blocks for a restore of SQLite, in the page's order."""
    return [
        block
        for block in blocks(ROOT / "docs/how-to" / f"{PAGE}.md")
        if block.options.get("tested-by") == THIS_FILE and block.heading != "Back up SQLite"
    ]


def test_recovery_keeps_the_order_and_the_newest_superseding_event(site: Site) -> None:
    site.enqueue("placed", price=1)
    site.wait_for_relay()
    site.follow("\n".join(find_blocks("Back up SQLite", "sh", page=PAGE)))
    (backup,) = (site.home / "restante-backups").iterdir()
    assert [path.stat().st_mode & 0o077 for path in (backup.parent, backup)] == [0, 0]
    site.enqueue("paid", price=2)
    site.wait_for_relay()

    site.served.kill()
    shutil.rmtree(site.home / "instance")
    site.enqueue("shipped", price=3)
    wait_until(lambda: "Retrying" in site.relay.tail(), "the relay to notice the outage")

    for step in list_restore_steps():
        site.follow(step.text, BACKUP=str(backup), RESTANTE_OUTBOX_DATABASE_URL=site.outbox.url)
        if site.served.process.is_running():
            site.wait_for_relay()  # A person is slower than a relay.
    assert (site.outbox.list_unsent(), site.outbox.list_failed()) == ([], {})

    handled: dict[str, list[object]] = {"order": [], "price": []}
    with site.agent.client() as client:
        while events := client.claim(limit=10):
            for event in events:
                handled[event.type].append(event.payload["value"])
                client.ack(event)
    assert handled == {"order": ["placed", "paid", "shipped"], "price": [3]}
