"""A real server with agents that run the jobs of `job_handlers`, and the person whom they ask."""

from __future__ import annotations

import json
import signal
import socket
import sys
from collections.abc import Iterator, Mapping, Sequence
from contextlib import ExitStack, contextmanager, suppress
from dataclasses import dataclass, field
from datetime import UTC
from pathlib import Path
from random import Random
from typing import Any

from sqlalchemy import select, update

from restante.ids import Prefix, decode_id, encode_id
from restante.inbox.events.steps import KEPT_GENERATION, StepRow, load_rows
from restante.lifecycle import State
from restante.models.callbacks import Callback
from restante.models.inbox import EventContent, EventFailure, EventStep, InboxEvent
from tests.end_to_end.laptop.network import Loss, LossyNetwork
from tests.end_to_end.progress.job_handlers import append_entry, read_entries
from tests.end_to_end.progress.receivers import RECEIVERS, CallbackServer
from tests.sdk.jobs.oracle import History
from tests.sdk.jobs.server import MAX_REDRIVES
from tests.sdk.js.node_tests import with_package
from tests.sdk.python.logins import InvitedMember
from tests.sdk.python.real_server import PROJECT
from tests.support.paths import ROOT
from tests.support.processes import Process
from tests.support.programs.npm import node
from tests.support.programs.unavailable import skip_if_unavailable
from tests.support.waiting import wait_until

CONCURRENCY = 40
PATIENCE_SECONDS = 600
_EMAIL = "approver@example.com"
_IS_CONTENT = (EventContent.recipient_id == InboxEvent.recipient_id) & (
    EventContent.sequence_number == InboxEvent.sequence_number
)
_PYTHON_WORKER = f"""
import asyncio, os
from handler import handle
from restante_agent import Agent, AsyncAgent, AsyncClient, Client
from restante_agent.worker import outage

outage.FIRST_WAIT_SECONDS = 0.05
options = dict(concurrency={CONCURRENCY}, lease_seconds=int(os.environ["LEASE_SECONDS"]))
"""
_JAVASCRIPT_WORKER = f"""
import {{ Agent, Client }} from "restante-agent";
import {{ handle }} from "./handler.mjs";

const leaseSeconds = Number(process.env.LEASE_SECONDS);
await new Agent(new Client(), handle, {{ concurrency: {CONCURRENCY}, leaseSeconds }}).run();
"""
WORKERS = {
    "thread_worker.py": _PYTHON_WORKER + "Agent(Client(), handle, **options).run()",
    "asyncio_worker.py": _PYTHON_WORKER
    + "asyncio.run(AsyncAgent(AsyncClient(), handle, **options).run())",
    "worker.mjs": _JAVASCRIPT_WORKER,
}
PROGRAMS = WORKERS | RECEIVERS
ASYNC_PYTHON = ("asyncio_worker.py", "fastapi_receiver.py")


class ResettingNetwork(LossyNetwork):
    """Closes the connection instead of forwarding the response, for a `share` of the API's POSTs."""

    def __init__(self, server_port: int) -> None:
        super().__init__(server_port)
        self.share, self._random = 0.0, Random(0)

    def count_losses(self) -> int:
        return sum(loss.has_happened for loss in list(self._muted.values()))

    def _admit(self, client: socket.socket, request: str) -> bool:
        if request.startswith("POST /api/") and self._random.random() < self.share:
            self._muted[client] = Loss("response", "")
        return super()._admit(client, request)

    def _forward_responses(self, server: socket.socket, client: socket.socket) -> None:
        with suppress(OSError):
            client.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            while (chunk := server.recv(65_536)) and client not in self._muted:
                client.sendall(chunk)
            if chunk:
                self._muted[client].has_happened = True
        with suppress(OSError):
            client.shutdown(socket.SHUT_RDWR)


class Program:
    """One of `PROGRAMS` with its own inbox. It is restarted after each of its `interruptions`.

    Attributes:
        interruptions: The signals that have yet to come, each with a number of log entries.
        interrupted: How many have come.
    """

    def __init__(self, office: Office, name: str, seconds: int) -> None:
        """`seconds` is a worker's lease, or a receiver's timeout."""
        self.name, self._office, self._seconds = name, office, seconds
        self.interruptions: list[tuple[str, int]] = []
        self.interrupted, self.folder = 0, with_package(office.folder / name)
        self.account = office.server.agent("read", "claim", "publish", "callback")
        self.client = office.stack.enter_context(self.account.client())
        self.process: Process | None = None
        handler = "handle_async" if name in ASYNC_PYTHON else "handle_blocking"
        module = Path(__file__).with_name("job_handlers.mjs").as_uri()
        (self.folder / name).write_text(PROGRAMS[name])
        (self.folder / "handler.mjs").write_text(f'export {{ handle }} from "{module}";')
        (self.folder / "handler.py").write_text(
            f"from tests.end_to_end.progress.job_handlers import {handler} as handle"
        )

    def keep_running(self) -> None:
        if self.process is None:
            variables = self._start()
            if self.name in RECEIVERS:
                self._connect(variables | {"RESTANTE_URL": self.account.url})
        elif not self.process.is_running():
            assert self.interruptions, self.process.tail()
            number = signal.Signals[self.interruptions.pop(0)[0]]
            assert self.process.popen.poll() in (0, -number), self.process.tail()
            self.interrupted += 1
            self._start()

    def _start(self) -> dict[str, str]:
        office, server = self._office, self._office.server
        # Every other process finds the journal of the one before it.
        variables = self.account.environment(self.folder / f"state-{self.interrupted // 2}")
        variables |= {"RESTANTE_URL": office.network.url, "PYTHONPATH": str(ROOT)}
        if self.name in RECEIVERS:
            port = server.ports[list(RECEIVERS).index(self.name)]
            variables |= server.receiver_variables | {"PORT": str(port)}
        else:
            variables["LEASE_SECONDS"] = str(self._seconds)
        for name, entries in self.interruptions[:1]:
            variables |= {"SIGNAL": name, "SIGNAL_AFTER": str(entries)}
        runtime = sys.executable if self.name.endswith(".py") else skip_if_unavailable(node)
        log = self.folder / "output.log"
        self.process = Process([runtime, self.name], log=log, env=variables, cwd=self.folder)
        office.stack.callback(self.process.kill_group)
        return variables

    def _connect(self, variables: Mapping[str, str]) -> None:
        limits = f"--timeout {self._seconds} --max-in-flight {CONCURRENCY}"
        self._office.server.connect_receiver(self.process, variables, limits)


@dataclass
class Event:
    """An event of a job. `history` is set when it has ended, and will not be redriven."""

    name: str
    program: Program
    event_id: str
    log: Path
    decisions: Mapping[str, str]
    original: Event | None = None
    history: History | None = None
    questions: dict[bytes, str] = field(default_factory=dict)
    redrives: dict[int, str] = field(default_factory=dict)  # The reasons, by claim generation.

    @property
    def key(self) -> bytes:
        return decode_id(Prefix.EVENT, self.event_id)

    def record(self, kind: str, name: str) -> None:
        append_entry(self.log, self.event_id, kind, name)


class Office:
    """Answers and redrives as `tests/sdk/jobs/server.py` does, through the console and the API."""

    def __init__(self, server: CallbackServer, folder: Path, stack: ExitStack) -> None:
        self.server, self.folder, self.stack = server, folder, stack
        self.programs: list[Program] = []
        self.events: list[Event] = []
        self.network = ResettingNetwork(server.served.port)
        stack.callback(self.network.close)
        self._person = InvitedMember(server.served, server.tenant, _EMAIL)
        stack.callback(self._person.http.close)
        self._csrf = self._person.page.all("input", name="csrf")[0].attributes["value"]
        approvals = server.named_agent("approvals").client_id
        server.administer("PATCH", f"agents/{approvals}", answered_by=[_EMAIL])
        server.command.text(
            "project", "update", PROJECT, "--tenant", server.tenant, "--backoff", "0", "0"
        )

    def add_program(self, name: str, seconds: int) -> Program:
        self.programs.append(Program(self, name, seconds))
        return self.programs[-1]

    def publish(self, program: Program, name: str, **payload: Any) -> Event:
        (log := program.folder / f"{name}.jsonl").touch()
        sent = program.client.publish(program.account.client_id, payload | {"log": str(log)})
        decisions = payload.get("job", {}).get("decisions", {})
        self.events.append(Event(name, program, sent.event_id, log, decisions))
        return self.events[-1]

    def resend(self, event: Event, choice: int) -> Event:
        """Send a completed event again, from one of its steps or failed calls if it has any."""
        page = self._person.post(f"/events/{event.event_id}/again", csrf=self._csrf)
        options = [o for field in page.all("select", name="from_step") for o in field.all("option")]
        steps = [value for option in options if (value := option.attributes["value"])] or [""]
        fields = {"project": PROJECT, "from_step": steps[choice % len(steps)]}
        copy_id = self._submit("/events/new", **page.form("/events/new") | fields).split("/")[-1]
        name = f"{event.name}, resent from {fields['from_step']!r},"
        self.events.append(Event(name, event.program, copy_id, event.log, event.decisions, event))
        return self.events[-1]

    def finish(self) -> None:
        """Run the programs until every event has ended."""
        wait_until(self.work, "every job to end", timeout_seconds=PATIENCE_SECONDS)

    def work(self) -> bool:
        """Do what is due, and return whether every event has ended."""
        for program in self.programs:
            program.keep_running()
        events = {event.key: event for event in self.events if event.history is None}
        columns = InboxEvent.event_id, InboxEvent.state, InboxEvent.claim_generation
        states = self._select(select(*columns).where(InboxEvent.event_id.in_(events)))
        columns = EventStep.event_id, EventStep.question_id, EventStep.name
        asked = select(*columns).where(EventStep.event_id.in_(events), columns[1].is_not(None))
        for key, question_id, name in self._select(asked):
            if question_id not in events[key].questions:
                self._answer(events[key], question_id, name)
        for key, state, generation in states:
            if state == State.QUARANTINED and generation not in events[key].redrives:
                self._redrive(events[key], generation)
            elif state == State.COMPLETED:
                events[key].history = self.read_history(events[key])
        self._skip_delays({events[key].program for key, s, _ in states if s == State.DELAYED})
        return all(event.history for event in self.events)

    def read_history(self, event: Event) -> History:
        """Return what has happened so far. A copy starts with the log of the rows that it kept."""
        rows, entries = self.load_rows(event), self._list_entries(event)
        if kept := {row.name for row in rows if row.generation == KEPT_GENERATION}:
            earlier = self._list_entries(event.original)
            last = max(i for i, e in enumerate(earlier) if e[1] == "saved" and e[2] in kept)
            entries = earlier[: last + 1] + entries
        query = select(InboxEvent.state, EventContent.result).join(EventContent, _IS_CONTENT)
        ((state, result),) = self._select(query.where(InboxEvent.event_id == event.key))
        status = {State.COMPLETED: "completed", State.QUARANTINED: "quarantined"}.get(
            state, "pending"
        )
        log = [[kind, name] for _, kind, name in entries]
        return History(log, status, json.loads(result or "null"), self._read_reason(event))

    def load_rows(self, event: Event) -> list[StepRow]:
        return self.server.served.database.read(lambda s: load_rows(s, [event.key])[event.key])

    def _list_entries(self, event: Event) -> list[tuple[float, str, str]]:
        """Return an event's entries and its saves by time. The database has this machine's clock."""
        entries = [
            (at, *rest) for at, id_, *rest in read_entries(event.log) if id_ == event.event_id
        ]
        first_effects = {name: at for at, kind, name in reversed(entries) if kind == "effect"}
        for row in self.load_rows(event):
            if row.question_id is None and row.generation != KEPT_GENERATION:
                # A busy OceanBase can date a save milliseconds before the result existed.
                saved_at = row.saved_at.replace(tzinfo=UTC).timestamp()
                entries.append((max(saved_at, first_effects.get(row.name, 0)), "saved", row.name))
        return sorted(entries, key=lambda entry: entry[0])

    def _answer(self, event: Event, question_id: bytes, name: str) -> None:
        is_repeat = name in event.questions.values()
        decision = "accept" if is_repeat else event.decisions.get(name, "accept")
        event.questions[question_id] = name
        event.record("asked", name)
        event.record(decision, name)
        if decision != "expired":
            edit = {"proposal": "Stop."} if decision == "edit" else {}
            page = f"/questions/{encode_id(Prefix.EVENT, question_id)}"
            self._submit(page, decision=decision, **edit)

    def _redrive(self, event: Event, generation: int) -> None:
        reason = self._read_reason(event)
        limit = 1 if "answer_unread" in reason else MAX_REDRIVES
        if "undone" in reason or list(event.redrives.values()).count(reason[:13]) >= limit:
            event.history = self.read_history(event)
            return
        event.redrives[generation] = reason[:13]
        event.record("redrive", reason[:13])
        self.server.administer("POST", "quarantine/redrive", event_ids=[event.event_id])

    def _skip_delays(self, programs: set[Program]) -> None:
        """End the growing waits after outages and crashes, which would add up to many minutes."""
        for program in programs:
            self._submit(f"/inboxes/{program.account.client_id}/retry", shown_at="2100-01-01")
        # A callback's Retry now has a rate limit.
        hurry = update(Callback).where(Callback.reduced_limit.is_not(None))
        hurry = hurry.values(failures=0, reduced_limit=None)
        self.server.served.database.run(lambda session: session.execute(hurry))

    def _read_reason(self, event: Event) -> str:
        query = select(EventFailure.message).filter_by(event_id=event.key)
        return "".join(message for (message,) in self._select(query))

    def _select(self, query: Any) -> Sequence[Any]:
        return self.server.served.database.read(lambda session: session.execute(query).all())

    def _submit(self, action: str, **fields: str) -> str:
        """Submit a form of the console, and return the address of the next page."""
        data = {"csrf": self._csrf, **fields}
        response = self._person.http.post(action, data=data, follow_redirects=False)
        assert response.status_code == 303, response.text
        return response.headers["location"]


@contextmanager
def open_office(folder: Path, database_url: str | None = None) -> Iterator[Office]:
    server = CallbackServer(folder, database_url)
    with server.served, ExitStack() as stack:
        yield Office(server, folder, stack)
