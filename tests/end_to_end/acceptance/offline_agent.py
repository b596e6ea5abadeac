"""An agent that starts offline, runs `restante-agent listen`, and is killed while it works."""

from __future__ import annotations

import json
import shlex
import sqlite3
import sys
import time
from contextlib import closing, suppress
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

from restante.accounts.enrollment import EnrolledClient
from restante_agent._internal.http import RetryPolicy
from restante_agent.client import Client
from restante_agent.worker.journal import Journal
from tests.end_to_end.acceptance import idempotent_handler
from tests.support.paths import ROOT
from tests.support.processes import Process
from tests.support.serving import environment
from tests.support.waiting import WaitTimeout, wait_until

RETRY = RetryPolicy(attempts=10_000, budget_seconds=180.0, cap_seconds=1.0)
LEASE_SECONDS = 8
RESTANTE_AGENT = Path(sys.executable).with_name("restante-agent")


@dataclass
class OfflineAgent:
    """An agent whose process may or may not be running.

    `hits` holds the time of each kill in monotonic nanoseconds. `finished_by` maps an event to the
    first kill at which the agent had recorded it as finished.
    """

    member: EnrolledClient
    url: str
    folder: Path
    process: Process | None = None
    log_began: int = 0
    hits: list[int] = field(default_factory=list)
    finished_by: dict[str, int] = field(default_factory=dict)

    def __post_init__(self) -> None:
        (self.folder / idempotent_handler.EFFECTS).mkdir(parents=True)
        who = self.member.public_id, self.member.client_secret
        self.client = Client(self.url, *who, max_retries=RETRY)

    @property
    def log(self) -> Path:
        return self.folder / "listen.log"

    @property
    def id(self) -> str:
        return self.member.public_id

    def start_listener(self) -> None:
        """`restante-agent listen`, with the state that an earlier process left."""
        handler = [sys.executable, "-S", "-E", idempotent_handler.__file__, str(self.folder)]
        settings = {
            "RESTANTE_URL": self.url,
            "RESTANTE_CLIENT_ID": self.member.public_id,
            "RESTANTE_CLIENT_SECRET": self.member.client_secret,
            "RESTANTE_STATE_DIR": str(self.folder / "state"),
        }
        options = ["--concurrency", "2", "--lease", str(LEASE_SECONDS)]
        self.log_began = self.log.stat().st_size if self.log.exists() else 0
        self.process = Process(
            [RESTANTE_AGENT, "listen", "--exec", shlex.join(handler), *options],
            log=self.log,
            env=environment("", settings),
            cwd=ROOT,
        )

    def is_connected(self) -> bool:
        """Tell whether the present process has its stream."""
        return b"Stream is ready" in self.log.read_bytes()[self.log_began :]

    def is_handling(self) -> bool:
        """Tell whether a run of its handler has begun and its effect is not there yet."""
        return any(
            not (self.folder / idempotent_handler.EFFECTS / run["event"]).exists()
            for run in self.runs()[-2:]
        )

    def kill(self) -> str:
        """Send SIGKILL, preferably during a handler run, and start a replacement."""
        assert self.process is not None
        with suppress(WaitTimeout):
            wait_until(self.is_handling, "work", timeout_seconds=2, interval_seconds=0.001)
        pid = self.process.pid
        self.process.kill()
        self.hits.append(time.monotonic_ns())
        for event in self.record():
            self.finished_by.setdefault(event, self.hits[-1])
        self.start_listener()
        return f"agent (pid {pid})"

    def record(self) -> set[str]:
        """Return the events recorded as finished. Call this only while the agent is stopped."""
        found = set()
        for file in (self.folder / "state").rglob("record.sqlite3"):
            with closing(Journal(file)) as journal:
                journal.sync()  # This moves the newest entries into the database.
            with closing(sqlite3.connect(file)) as kept:
                found.update(event for (event,) in kept.execute("SELECT event_id FROM finished"))
        return found

    def runs(self) -> list[dict[str, Any]]:
        """The runs of its handler, in the order in which they began."""
        file = self.folder / idempotent_handler.RUNS
        return [json.loads(line) for line in file.read_text().splitlines()] if file.exists() else []
