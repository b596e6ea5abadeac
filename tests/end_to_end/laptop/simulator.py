"""A server, a person and laptops that share one wall clock, which the test advances.

All settings are defaults: the tenant requires signatures, and each laptop has a device login.
"""

from __future__ import annotations

import os
import shlex
from collections.abc import Callable, Iterator
from contextlib import ExitStack, closing, contextmanager, suppress
from datetime import timedelta
from functools import partial
from pathlib import Path
from typing import Any, TypeVar
from uuid import uuid4

import psutil
from sqlalchemy import select

from restante.inbox.state import timers
from restante.members.accounts import get_member_by_email
from restante.members.links import create_link
from restante.models.inbox import EventHistory
from restante.models.members import LinkPurpose
from restante_agent import Publication
from restante_agent.types import Receipt
from tests.blueprints.console.support.html import parse
from tests.end_to_end.laptop.network import LossyNetwork
from tests.sdk.python.command_line import COMMAND
from tests.sdk.python.logins import InvitedMember, get_state_dir, log_in_home
from tests.sdk.python.real_server import PROJECT, Account, SdkServer
from tests.simulations.chaos.clocks import install_faketime
from tests.support.ports import free_port
from tests.support.processes import Process
from tests.support.programs.unavailable import skip_if_unavailable
from tests.support.serving import UnforkedServer
from tests.support.waiting import wait_until

T = TypeVar("T")

MINUTE, HOUR, DAY = 60, 3600, 86_400
NIGHT = 8 * HOUR
PERSON = "owner@example.com"
# The command runs until the test gives it an exit code. It exits gracefully on SIGTERM.
WORK = f"""\
cd "$(dirname "$0")"
trap 'exit 0' TERM
printf partial
echo "$RESTANTE_EVENT_ID $$" >> starts
if [ "$RESTANTE_EVENT_TYPE" = ask ]; then
    {shlex.join(COMMAND)} ask --to approvals --timeout {DAY} '{{"text": "Go?"}}' > /dev/null || exit 1
fi
until [ -s "$RESTANTE_EVENT_ID" ]; do sleep 0.1; done
code=$(cat "$RESTANTE_EVENT_ID"); rm "$RESTANTE_EVENT_ID"
printf ' and whole'
exit "$code"
"""
RESULT = "partial and whole"


def wait_for(condition: Callable[[], T], what: str) -> T:
    """Wait longer than the worker's longest backoff."""
    return wait_until(condition, what, timeout_seconds=120)


class Simulation(SdkServer):
    """A server on SQLite behind a `LossyNetwork`, with an agent for the laptops and a sender."""

    def __init__(self, folder: Path, stack: ExitStack, **settings: str) -> None:
        self.folder = folder
        self.clock_file = folder / "clock"
        self.clock_file.write_text("+0")
        port = free_port()
        self.network = stack.enter_context(closing(LossyNetwork(port)))
        settings["RESTANTE_PUBLIC_URL"] = self.network.url
        clock = {
            "LD_PRELOAD": str(skip_if_unavailable(install_faketime)),
            "FAKETIME_TIMESTAMP_FILE": str(self.clock_file),
            "FAKETIME_DONT_FAKE_MONOTONIC": "1",
            "FAKETIME_NO_CACHE": "1",
        }
        served = UnforkedServer.in_folder(folder, port=port, settings=settings | clock)
        super().__init__(stack.enter_context(served), require_signatures=True)
        self.database = served.database
        scopes = (f"tenant:events:{action}" for action in ("publish", "read", "cancel"))
        self.sender = stack.enter_context(self.service(*scopes).client())
        (folder / "work.sh").write_text(WORK)
        self.person = InvitedMember(
            self.served, self.tenant, PERSON, timeout=60, headers={"connection": "close"}
        )
        stack.callback(self.person.http.close)

    @contextmanager
    def use_new_agent(self) -> Iterator[Simulation]:
        """Give a test its own agent, and switch off its laptops afterwards."""
        self.network.come_back()
        (self.folder / "starts").write_text("")
        self.account = self.named_agent(f"agent-{uuid4().hex}")
        with ExitStack() as self.stack:
            yield self

    def pass_time(self, seconds: float) -> None:
        """Advance all wall clocks, and run the timers that the server would have run meanwhile."""
        self.database.clock_offset += timedelta(seconds=seconds)
        (new := self.folder / "clock.new").write_text(
            f"{self.database.clock_offset.total_seconds():+.0f}"
        )
        new.replace(self.clock_file)
        for inbox_id in self.database.run(partial(timers.due_inboxes, limit=10)):
            self.database.run(partial(timers.run_due, recipient_id=inbox_id))

    def publish(self, type: str = "task", **fields: Any) -> str:
        event = Publication(
            recipients=self.account.client_id, project=PROJECT, type=type, payload={}, **fields
        )
        return self.sender.publish(event).events[0].event_id

    def wait_for_status(self, event_id: str, status: str) -> Receipt:
        def find() -> Receipt | None:
            receipt = self.sender.receipts.get(event_id)
            return receipt if receipt.status == status else None

        return wait_for(find, f"{event_id} to be {status}")

    def list_starts(self) -> list[str]:
        """Return the event ID of each start of the command, on any laptop."""
        return (self.folder / "starts").read_text().split()[::2]

    def wait_for_start(self, count: int = 1) -> psutil.Process:
        """Wait for the command's start with this number, and return its process."""
        wait_for(lambda: len(self.list_starts()) >= count, f"start {count} of the command")
        return psutil.Process(int((self.folder / "starts").read_text().split()[2 * count - 1]))

    def end_command(self, event_id: str, exit_code: int = 0) -> None:
        (self.folder / event_id).write_text(str(exit_code))

    def assert_completed(self, event_id: str, *, starts: int = 1) -> None:
        """Wait for the event, and check that it has its whole result and no failed attempt."""
        receipt = self.wait_for_status(event_id, "completed")
        found = receipt.result, receipt.attempts, receipt.last_error
        assert (*found, self.list_starts().count(event_id)) == (RESULT, 1, None, starts)

    def list_timeline_kinds(self) -> list[str]:
        """Return the kinds of all events' timeline entries."""
        return self.database.run(lambda s: list(s.scalars(select(EventHistory.kind))))

    def create_question_inbox(self) -> Account:
        inbox = self.named_agent("approvals")
        self.administer("PATCH", f"agents/{inbox.client_id}", answered_by=[PERSON])
        return inbox

    def sign_in(self) -> InvitedMember:
        """Return the person's browser with a new session, because the last one may have expired."""
        member = self.database.run(lambda session: get_member_by_email(session, PERSON))
        secret = self.database.run(lambda s: create_link(s, member, LinkPurpose.SIGN_IN))
        self.person.http.cookies.clear()
        self._submit(f"/sign-in/{secret}")
        return self.person

    def answer(self, question_id: str, decision: str = "accept", **fields: str) -> None:
        self.sign_in()
        self._submit(f"/questions/{question_id}", decision=decision, **fields)

    def _submit(self, path: str, **fields: str) -> None:
        page = parse(self.person.http.get(path).text)
        self.person.post(path, csrf=page.all("input", name="csrf")[0].attributes["value"], **fields)


class Laptop:
    """A machine that is logged in as the simulation's agent."""

    listener: Process

    def __init__(self, simulation: Simulation, variables: dict[str, str] | None = None) -> None:
        self._simulation, self._network = simulation, simulation.network
        self._stopped: list[psutil.Process] = []
        self.home = simulation.folder / f"laptop-{uuid4().hex}"
        self.home.mkdir()
        inherited = variables or os.environ
        self.environment = {k: v for k, v in inherited.items() if not k.startswith("RESTANTE_")} | {
            "RESTANTE_URL": self._network.url,
            "RESTANTE_CLIENT_ID": simulation.account.client_id,
            "RESTANTE_STATE_DIR": str(get_state_dir(self.home)),
            "PYTHONPATH": str(Path(__file__).with_name("clock")),
            "LAPTOP_CLOCK_FILE": str(simulation.clock_file),
            "LAPTOP_HOST_NAME": "at-home",
        }
        log_in_home(
            simulation, self.home, simulation.account.client_id, member=simulation.sign_in()
        )

    def start(self, *argv: str | Path) -> None:
        """Start the program that works on the inbox."""
        log = self.home / "listener.log"
        self.listener = process = Process(argv, log=log, env=self.environment, cwd=self.home)
        self._simulation.stack.callback(lambda: print(process.tail(60)))  # noqa: T201 - shown if the test fails
        self._simulation.stack.callback(self.cut_power)

    def listen(self, *options: str) -> None:
        self.start(*COMMAND, "listen", "--exec", f"sh {self._simulation.folder}/work.sh", *options)

    def wait_for_log(self, text: str, count: int = 1) -> None:
        wait_for(lambda: self.listener.log.read_text().count(text) >= count, f"{text!r} in the log")

    def close_lid(self) -> None:
        """Stop the listener and all of its descendants, and cut their connections."""
        self._stopped = _stop_tree(psutil.Process(self.listener.pid))
        self._network.cut_connections()

    def open_lid(self) -> None:
        """Continue the processes that `close_lid` stopped."""
        while self._stopped:
            with suppress(psutil.NoSuchProcess):
                self._stopped.pop().resume()

    def suspend(self, seconds: float) -> None:
        self.close_lid()
        self._simulation.pass_time(seconds)
        self.open_lid()

    def cut_power(self) -> None:
        if self.listener.is_running():
            self.close_lid()
            for process in psutil.Process(self.listener.pid).children(recursive=True):
                with suppress(psutil.NoSuchProcess):
                    process.kill()
            self.listener.kill()


def _stop_tree(process: psutil.Process) -> list[psutil.Process]:
    """Stop a process and then its descendants. Return those that the listener had not paused."""
    stopped = []
    with suppress(psutil.NoSuchProcess):
        if process.status() != psutil.STATUS_STOPPED:
            process.suspend()
            stopped.append(process)
            wait_until(lambda: process.status() not in ("running", "sleeping"), "a process to stop")
        for child in process.children():
            stopped += _stop_tree(child)
    return stopped
