"""Run `sample_agents.py` as a child of the demo's web process.

The program exits when its standard input closes. The kernel closes that pipe however the web
process ends, so the program cannot outlive it.
"""

from __future__ import annotations

import importlib.util
import json
import os
import socket
import subprocess
import sys
import threading
from enum import StrEnum
from functools import partial
from pathlib import Path

from sqlalchemy.orm import Session

from restante.accounts.admin import AdminCaller
from restante.models.members import Member
from restante.models.types import not_null
from restante.operations.instance_dir import write_private
from restante.storage.transaction import Database, after_commit
from restante_server.config import PREFIX, Settings
from restante_server.demo.sample_accounts import (
    SampleAccounts,
    are_in_database,
    create_sample_accounts,
)

PROGRAM = Path(__file__).with_name("sample_agents.py")


class SampleStatus(StrEnum):
    """The state of the sample agents, as the overview shows it."""

    NOT_LOADED = "not_loaded"
    NEEDS_SDK = "needs_sdk"
    RUNNING = "running"
    STOPPED = "stopped"


class SampleProcess:
    """The sample agents' process, with its credentials and its log in the instance folder."""

    def __init__(self, settings: Settings, listener: socket.socket) -> None:
        self._url, self._listener = settings.public_url, listener
        self._folder = settings.instance / "sample-agents"
        self._accounts_file = self._folder / "credentials.json"
        self.log_file = self._folder / "output.log"
        self._process: subprocess.Popen[bytes] | None = None
        self._lock = threading.Lock()

    @property
    def status(self) -> SampleStatus:
        """Whether the program runs, or why it does not."""
        if self._process is not None:
            return SampleStatus.RUNNING if self._process.poll() is None else SampleStatus.STOPPED
        if importlib.util.find_spec("restante_agent") is None:
            return SampleStatus.NEEDS_SDK
        return SampleStatus.NOT_LOADED

    def load(self, session: Session, admin: AdminCaller, member: Member) -> None:
        """Create the accounts if necessary, and start the program after the commit."""
        if self.status in (SampleStatus.RUNNING, SampleStatus.NEEDS_SDK):
            return
        accounts = self._find_accounts(session)
        if accounts is None:
            accounts = create_sample_accounts(session, admin, member)
            # Write it while this transaction holds SQLite's lock, so that a second click finds it.
            write_private(self._accounts_file, json.dumps(accounts))
        after_commit(session, partial(self._start, accounts))

    def resume(self, database: Database) -> None:
        """Start the program if the sample data was loaded before this web process started."""
        if (accounts := database.run(self._find_accounts)) is not None:
            self._start(accounts)

    def stop(self) -> None:
        """End the program at once, so that its connections do not delay the server's exit."""
        if self._process is not None:
            with self._process:
                self._process.kill()

    def _find_accounts(self, session: Session) -> SampleAccounts | None:
        try:
            accounts: SampleAccounts = json.loads(self._accounts_file.read_text())
        except (FileNotFoundError, ValueError):
            return None
        return accounts if are_in_database(session, accounts) else None

    def _start(self, accounts: SampleAccounts) -> None:
        with self._lock:
            if self.status in (SampleStatus.RUNNING, SampleStatus.NEEDS_SDK):
                return
            self.stop()  # This closes the pipe to a program that has exited.
            self._process = self._spawn()
            config = {"url": self._url, "listener": self._listener.fileno(), **accounts}
            not_null(self._process.stdin).write(json.dumps(config).encode() + b"\n")

    def _spawn(self) -> subprocess.Popen[bytes]:
        # The program must see neither the server's secrets nor the user's own agent.
        environ = {name: text for name, text in os.environ.items() if not name.startswith(PREFIX)}
        with self.log_file.open("wb") as output:
            return subprocess.Popen(  # noqa: S603 - The command is fixed.
                [sys.executable, "-P", str(PROGRAM)],
                bufsize=0,
                stdin=subprocess.PIPE,
                stdout=output,
                stderr=output,
                env=environ | {"RESTANTE_STATE_DIR": str(self._folder)},
                pass_fds=[self._listener.fileno()],
                start_new_session=True,  # Ctrl-C is meant for the server.
            )
