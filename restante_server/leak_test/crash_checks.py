"""Kill publishers and consumers while they work, then check that nothing was lost."""

from __future__ import annotations

import json
import random
import subprocess
import sys
import tempfile
import time
from collections import Counter, defaultdict
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

from restante.ids import Prefix, decode_id
from restante.lifecycle import State
from restante_server.leak_test.child import POISON_ATTEMPTS, POISON_INTERVAL, read_journal
from restante_server.leak_test.sandbox import GuaranteeViolated, Sandbox, SandboxInbox, expect

PUBLISHERS = 2
TIMEOUT_SECONDS = 180
PAUSE_SECONDS = 0.02


@dataclass(frozen=True, slots=True)
class CrashPlan:
    """The publications per publisher, each with two recipients, and the number of kills."""

    publications: int = 80
    kills: int = 10


@dataclass
class CrashRun:
    """The state of a crash test: its child processes, their journals and a reader's progress."""

    sandbox: Sandbox
    url: str
    plan: CrashPlan
    folder: Path
    inboxes: list[SandboxInbox]
    children: dict[str, subprocess.Popen[bytes]] = field(default_factory=dict)
    read_ids: list[bytes] = field(default_factory=list)
    cursor: int = 0
    kills: int = 0

    def start(self, name: str) -> None:
        """Start or restart a child process. Its name is its role and a number, such as `publish-0`."""
        role, _, number = name.partition("-")
        inboxes = self.inboxes if role == "publish" else [self.inboxes[int(number) % 2]]
        config = {
            "url": self.url,
            "role": role,
            "name": name,
            "seed": self.sandbox.rng.getrandbits(32),
            "count": self.plan.publications,
            "journal": str(self.journal(name)),
            "tenant_id": self.sandbox.tenant_id.hex(),
            "project_id": self.sandbox.service.projects["p"].id.hex(),
            "service_id": self.sandbox.service.id.hex(),
            "agent_ids": [inbox.agent.id.hex() for inbox in inboxes],
        }
        program = [sys.executable, "-P", "-m", "restante_server.leak_test.child"]
        child = subprocess.Popen(  # noqa: S603 - The command is fixed.
            program, stdin=subprocess.PIPE, stdout=subprocess.DEVNULL, stderr=sys.stderr
        )
        self.children[name] = child
        if child.stdin is not None:
            child.stdin.write(json.dumps(config).encode())
            child.stdin.close()

    def journal(self, name: str) -> Path:
        """Return the path of a child's journal."""
        return self.folder / f"{name}.jsonl"

    def count_acknowledged(self) -> int:
        """Return the number of publications that are known to have committed."""
        return sum(len(read_journal(self.journal(name))) for name in self.names("publish"))

    def names(self, role: str) -> list[str]:
        """Return the names of the children that have this role."""
        return [name for name in self.children if name.startswith(role)]

    def kill(self, name: str) -> None:
        """Kill a child with SIGKILL and wait for it to exit."""
        self.children[name].kill()
        self.children[name].wait()

    def read_new_events(self) -> None:
        """Read the new events of the first inbox by cursor, while the children write to it."""
        has_more = True
        while has_more:
            page = self.inboxes[0].read_page(self.cursor, 50)
            names = [json.loads(text)["event_id"] for text in page.events]
            self.read_ids += [decode_id(Prefix.EVENT, name) or b"" for name in names]
            self.cursor, has_more = page.next_cursor, page.has_more


def check_no_loss(sandbox: Sandbox, url: str, plan: CrashPlan, counts: dict[str, int]) -> str:
    """Check that killed processes cause no lost, duplicated or reordered events. Fills `counts`."""
    with tempfile.TemporaryDirectory(prefix="restante-leak-test-") as folder:
        run = CrashRun(
            sandbox, url, plan, Path(folder), [sandbox.create_inbox(), sandbox.create_inbox()]
        )
        try:
            _run_with_kills(run)
        finally:
            for name in run.children:
                run.kill(name)
        counts |= {
            "publications": run.count_acknowledged(),
            "kills": run.kills,
            "events": sum(len(inbox.rows()) for inbox in run.inboxes),
        }
        _verify(run)
    return (
        f"all {counts['events']} events of {counts['publications']} publications survived "
        f"{run.kills} process kills"
    )


def _run_with_kills(run: CrashRun) -> None:
    rng: random.Random = run.sandbox.rng
    total = PUBLISHERS * run.plan.publications
    for number in range(PUBLISHERS):
        run.start(f"publish-{number}")
        run.start(f"consume-{number}")
    deadline = time.monotonic() + TIMEOUT_SECONDS
    kill_points = sorted(rng.randint(1, max(1, total - 1)) for _ in range(run.plan.kills))
    while kill_points or not _is_drained(run, total):
        expect(
            time.monotonic() < deadline,
            f"timed out after {TIMEOUT_SECONDS} s with {run.count_acknowledged()} of {total} "
            f"publications confirmed; events by state: {dict(_count_states(run))}",
        )
        run.read_new_events()
        if kill_points and run.count_acknowledged() >= kill_points[0]:
            kill_points.pop(0)
            name = rng.choice(sorted(run.children))
            run.kill(name)
            run.kills += 1
            run.start(name)
        for name, child in list(run.children.items()):
            code = child.poll()
            expect(code in (None, 0), f"the process {name} exited with code {code}")
        time.sleep(PAUSE_SECONDS)
    run.read_new_events()


def _is_drained(run: CrashRun, total: int) -> bool:
    if run.count_acknowledged() < total:
        return False
    states = _count_states(run)
    return states[State.COMPLETED] + states[State.QUARANTINED] == states.total() > 0


def _count_states(run: CrashRun) -> Counter[State]:
    return Counter(State(row.state) for inbox in run.inboxes for row in inbox.rows())


def _verify(run: CrashRun) -> None:
    for index, inbox in enumerate(run.inboxes):
        rows = inbox.rows()
        numbers = [row.sequence_number for row in rows]
        expect(
            numbers == list(range(1, len(rows) + 1)),
            f"an inbox has gaps or duplicates in its sequence numbers: {numbers}",
        )
        by_id = {row.event_id: row for row in rows}
        acknowledged = 0
        for name in run.names("publish"):
            for line in read_journal(run.journal(name)):
                expect(
                    "deleted" not in line,
                    f"a statement deleted a quarantined event: {line.get('deleted')}",
                )
                event_id, number = line["made"][index]
                row = by_id.get(bytes.fromhex(event_id))
                if row is None:
                    raise GuaranteeViolated(
                        f"the event {event_id} is lost, although {name} received a confirmation"
                    )
                expect(
                    number in (None, row.sequence_number),
                    f"the sequence number of {event_id} changed",
                )
                _verify_final_state(
                    row, poison=line["number"] % POISON_INTERVAL == POISON_INTERVAL - 1
                )
                acknowledged += 1
        expect(
            acknowledged == len(rows),
            f"{acknowledged} events were published, but the inbox has {len(rows)}, so some are "
            "duplicates",
        )
        _verify_acks(run, by_id)
        _verify_key_order(rows)
    stored_ids = [row.event_id for row in run.inboxes[0].rows()]
    expect(run.read_ids == stored_ids, "the events read by cursor differ from the stored events")


def _verify_final_state(row: Any, *, poison: bool) -> None:
    state = State.QUARANTINED if poison else State.COMPLETED
    expect(
        row.state == state, f"an event is {State(row.state).name.lower()}, not {state.name.lower()}"
    )
    expect(
        not poison or row.attempts == POISON_ATTEMPTS,
        f"an event was quarantined after {row.attempts} attempts instead of {POISON_ATTEMPTS}",
    )


def _verify_acks(run: CrashRun, by_id: dict[bytes, Any]) -> None:
    """Check that each event was completed once, by the claim that its row records."""
    done = Counter[bytes]()
    for name in run.names("consume"):
        for line in read_journal(run.journal(name)):
            row = by_id.get(bytes.fromhex(line["event_id"]))
            if row is not None:
                done[row.event_id] += 1
                expect(
                    line["generation"] == row.claim_generation, "a stale claim completed an event"
                )
    expect(all(times == 1 for times in done.values()), "an event was completed twice")


def _verify_key_order(rows: list[Any]) -> None:
    """Check that the events of each ordering key finished in order."""
    keys: defaultdict[bytes, list[Any]] = defaultdict(list)
    for row in rows:
        if row.key_hash is not None:
            keys[row.key_hash].append(row)
    for key_rows in keys.values():
        numbers = [row.ordering_sequence for row in key_rows]
        expect(
            numbers == list(range(1, len(key_rows) + 1)),
            f"an ordering key has gaps or duplicates in its sequence numbers: {numbers}",
        )
        finish_times = [row.finished_at for row in key_rows]
        expect(
            finish_times == sorted(finish_times),
            "events with the same ordering key were completed out of order",
        )
