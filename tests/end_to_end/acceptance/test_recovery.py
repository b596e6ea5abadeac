"""Recover a SQLite server on a new machine with the guide's commands, and resend an outbox."""

from __future__ import annotations

import shutil
import sys
from contextlib import ExitStack
from pathlib import Path

import pytest

from tests.docs.pages import find_blocks
from tests.sdk.python.outbox.command_line import relay_until_empty, run_outbox
from tests.sdk.python.outbox.relaying import Outbox
from tests.sdk.python.real_server import SdkServer
from tests.support.ports import is_listening
from tests.support.processes import Process
from tests.support.serving import SECRET_KEY, LiveServer, environment
from tests.support.waiting import wait_until

pytestmark = pytest.mark.slow


def start_guide(heading: str, home: Path, port: int, **variables: str) -> Process:
    """Run a section's commands in a home folder, with no settings but those in its `instance/`."""
    commands = "\n".join(find_blocks(heading, "sh", page="upgrade-and-back-up"))
    commands = commands.replace("restante serve", f"restante serve --port {port}")
    env = environment("", {"RESTANTE_INSTANCE": str(home / "instance"), "RESTANTE_SECRET_KEY": ""})
    env |= {"HOME": str(home), "PATH": f"{Path(sys.executable).parent}:{env['PATH']}", **variables}
    return Process(["sh", "-euc", commands], log=home / "guide.log", env=env, cwd=home)


def test_new_machine_gets_every_outbox_event_once(tmp_path: Path) -> None:
    def send(*keys: str) -> None:
        event = {"recipients": [agent.client_id], "type": "order"}
        for key in keys:
            outbox.add(**{key: {**event, "payload": {"key": key}}})
        status, log = relay_until_empty(shop, outbox.url, tmp_path)
        assert (status, outbox.list_failed()) == (0, {}), log

    instance = tmp_path / "instance"
    instance.mkdir(mode=0o700)
    (instance / "secret.key").touch(mode=0o600)
    (instance / "secret.key").write_text(SECRET_KEY)
    with ExitStack() as stack:
        outbox = Outbox(f"sqlite:///{tmp_path}/shop.db", stack)
        with LiveServer.in_folder(instance) as served:
            server = SdkServer(served)
            agent, shop = server.agent(), server.service("tenant:events:publish")
            send("before the backup")
            backing_up = start_guide("Back up SQLite", tmp_path, served.port)
            assert backing_up.popen.wait(120) == 0, backing_up.tail()
            send("after the backup")
        (backup,) = (tmp_path / "restante-backups").iterdir()
        assert [path.stat().st_mode & 0o077 for path in (backup.parent, backup)] == [0, 0]
        shutil.rmtree(instance)

        restored = start_guide("Restore SQLite", tmp_path, served.port, BACKUP=str(backup))
        stack.callback(restored.kill_group)
        wait_until(
            lambda: is_listening(served.port) or not restored.is_running(),
            "the restored server",
            timeout_seconds=120,
        )
        assert restored.is_running(), restored.tail()
        client = stack.enter_context(agent.client())
        assert client.inbox.stats().pending == 1
        assert run_outbox(outbox.url, "resend").exit_code == 0
        send("after the restore")
        keys = [event.payload["key"] for event in client.claim(limit=10)]
        assert keys == ["before the backup", "after the backup", "after the restore"]
