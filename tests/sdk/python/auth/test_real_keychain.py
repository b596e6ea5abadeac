"""Logins with GNOME Keyring, in a D-Bus session and a home folder of their own."""

from __future__ import annotations

import os
import shlex
from collections.abc import Iterator
from contextlib import ExitStack, closing
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any
from uuid import uuid4

import pytest

from tests.sdk.python.command_line import COMMAND
from tests.sdk.python.logins import InvitedMember, LoginMachine
from tests.sdk.python.real_server import SdkServer
from tests.support.processes import Process
from tests.support.programs import debian
from tests.support.programs.unavailable import skip_if_unavailable
from tests.support.waiting import wait_until

pytestmark = pytest.mark.large_download(reason="needs GNOME Keyring (230 MB)")
secretstorage = pytest.importorskip("secretstorage", reason="Only Linux has a Secret Service.")

# Without a service directory, the bus cannot start any program of the developer's desktop.
BUS = """<busconfig><type>session</type><listen>{address}</listen><policy context="default">
<allow send_destination="*"/><allow receive_sender="*"/><allow own="*"/></policy></busconfig>"""


class Desktop:
    """A D-Bus session. It has a Secret Service after `sign_in`."""

    def __init__(self, stack: ExitStack, monkeypatch: pytest.MonkeyPatch) -> None:
        self._stack, self._root = stack, skip_if_unavailable(debian.gnome_keyring)
        self._home = home = Path(stack.enter_context(TemporaryDirectory()))  # short, for sockets
        address = f"unix:path={home}/bus"
        folders = dict.fromkeys(("HOME", "XDG_RUNTIME_DIR", "XDG_CONFIG_HOME"), str(home))
        self.variables = folders | {"DBUS_SESSION_BUS_ADDRESS": address}
        (home / "bus.conf").write_text(BUS.format(address=address))
        (home / "daemon").write_text(f'#!/bin/sh\nexec {self._find("dbus-daemon")} "$@"')
        (home / "daemon").chmod(0o700)
        options = "--dbus-daemon=./daemon --config-file=bus.conf"
        session = "sh -c 'touch ready; exec tail -f /dev/null'"
        self._start(f"exec {self._find('dbus-run-session')} {options} {session}")
        wait_until((home / "ready").exists, "the session bus")
        monkeypatch.setenv("DBUS_SESSION_BUS_ADDRESS", address)
        self._bus = stack.enter_context(closing(secretstorage.dbus_init()))

    @property
    def keychain(self) -> Any:
        return secretstorage.Collection(self._bus)

    def sign_in(self) -> None:
        daemon = self._find("gnome-keyring-daemon")
        self._daemon = self._start(f"printf pw | {daemon} --foreground --unlock -c secrets")
        wait_until(lambda: secretstorage.check_service_availability(self._bus), "GNOME Keyring")

    def sign_out(self) -> None:
        self._daemon.kill_group()
        wait_until(lambda: not secretstorage.check_service_availability(self._bus), "its exit")

    def _find(self, program: str) -> str:
        return shlex.join(debian.command(self._root, program))

    def _start(self, script: str) -> Process:
        env = {"PATH": os.defpath, **self.variables}
        process = Process(["sh", "-c", script], log=self._home / "log", env=env, cwd=self._home)
        self._stack.callback(process.kill_group)
        return process


@pytest.fixture
def stack() -> Iterator[ExitStack]:
    with ExitStack() as opened:
        yield opened


@pytest.fixture
def desktop(stack: ExitStack, monkeypatch: pytest.MonkeyPatch) -> Desktop:
    created = Desktop(stack, monkeypatch)
    created.sign_in()
    return created


@pytest.fixture
def machine(real_server: SdkServer, desktop: Desktop, tmp_path: Path) -> LoginMachine:
    agent = {"RESTANTE_CLIENT_ID": real_server.agent().client_id}
    command = ("env", "-u", "PYTHON_KEYRING_BACKEND", *COMMAND)  # Detect it, as for a user.
    return LoginMachine(real_server, tmp_path, desktop.variables | agent, command)


def log_in(machine: LoginMachine, *options: str) -> str:
    login = machine.start_login(*options)
    member = InvitedMember(machine.server.served, machine.server.tenant, f"{uuid4()}@example.com")
    with closing(member.http):
        member.decide("/device/approve", machine.read_code(login))
    assert machine.wait_for_exit(login) == 0, login.tail()
    return login.log.read_text()


def test_login_uses_an_unlocked_keychain_unless_told_not_to(
    machine: LoginMachine, desktop: Desktop
) -> None:
    def count_entries_and_files() -> tuple[int, int]:
        entries, files = desktop.keychain.get_all_items(), machine.folder.rglob("login.key")
        return len(list(entries)), len(list(files))

    desktop.keychain.lock()
    assert "login.key (the keychain is locked)" in log_in(machine)
    desktop.sign_out()
    desktop.sign_in()
    assert machine.json("stats")["head"] == 0
    assert count_entries_and_files() == (0, 1)

    assert "the system's keychain" in log_in(machine)
    assert count_entries_and_files() == (1, 0)
    machine.environment["DBUS_SESSION_BUS_ADDRESS"] = ""  # as under cron or an MCP client
    assert machine.json("stats")["head"] == 0

    assert "may still be valid" not in log_in(machine, "--no-keychain")
    assert count_entries_and_files() == (0, 1)


def test_listener_waits_for_a_locked_or_absent_keychain(
    machine: LoginMachine, desktop: Desktop, stack: ExitStack
) -> None:
    def start_listener(name: str, message: str) -> Process:
        command = [*machine.command, "listen", "--exec", f"{shlex.join(COMMAND)} stats"]
        listener = Process(command, log=machine.folder / name, env=machine.environment)
        stack.callback(listener.kill_group)
        wait_until(lambda: message in listener.tail(), message)
        return listener

    log_in(machine)
    machine.json("publish", '{"type": "n"}', "--to", machine.environment["RESTANTE_CLIENT_ID"])
    desktop.keychain.lock()
    assert machine.json("whoami")["key_location"] == "keychain"
    assert "Unlock the keychain" in machine.json("stats", code=6)["error"]["message"]
    assert "logout --local" in machine.json("logout", code=2)["error"]["message"]
    locked = start_listener("locked", "the keychain is locked")
    desktop.sign_out()
    absent = start_listener("absent", "no secure keychain is available")
    desktop.sign_in()

    def are_working() -> bool:
        logs = [listener.log.read_text() for listener in (locked, absent)]
        return all("Stream is ready" in log for log in logs) and "outcome=acked" in "".join(logs)

    wait_until(are_working, "both listeners to work", timeout_seconds=90)
    machine.json("logout")
    assert not list(desktop.keychain.get_all_items())
