"""Model-based test that the memory views of an agent's processes converge to the server.

The SDK's calls go to an in-process application on SQLite. Restoring a backup copies the database
file back. Retention is one minute. Set HYPOTHESIS_PROFILE=thorough to run more examples.
"""

from __future__ import annotations

import gzip
from collections.abc import Callable, Coroutine
from pathlib import Path
from typing import Any

import hypothesis.strategies as st
import orjson
import pytest
from hypothesis import HealthCheck, settings
from hypothesis.stateful import RuleBasedStateMachine, precondition, rule
from hypothesis.stateful import run_state_machine_as_test as run_machine
from sqlalchemy import Engine, select

from restante.ids import Prefix, decode_id
from restante.models import coordination
from restante.operations.restore import restore_inboxes, restore_memory
from restante_agent.client import Client
from restante_agent.errors import ApiError, CursorGone, RestanteError
from restante_agent.memory import fetch_state, sync_view
from restante_agent.resources import Calls
from restante_agent.resources.base import Call
from restante_agent.types import MemoryEntry, MemoryWrite
from restante_agent.worker.journal import Position
from tests.blueprints.support.sdk_transport import (
    SimulatedProcess,
    SteppingClient,
    carry,
    copy,
    play,
)
from tests.support.databases.per_worker import empty_tables
from tests.support.jobs import make_job
from tests.support.world import Caller, World, open_world, verbs

pytestmark = pytest.mark.slow

MINUTE = 60.0
KEYS = st.sampled_from(["a", "b", "c", "d/e", "é"])
VALUES = st.sampled_from([0, None, "x", [1], {"n": 1}])
PROCESS_INDEX = st.integers(0, 2)


class MemorySyncMachine(RuleBasedStateMachine):
    """Each rule is an action of an agent process, another principal or a member."""

    world: World
    file: Path
    instances = 0

    def __init__(self) -> None:
        super().__init__()
        MemorySyncMachine.instances += 1
        scopes = [*verbs("main"), *verbs("other")]
        self.agent = self.world.agent("acme", f"agent-{MemorySyncMachine.instances}", scopes)
        self.scribe = self.world.service(
            "acme",
            f"scribe-{MemorySyncMachine.instances}",
            ["tenant:memory:write", "tenant:events:publish"],
        )
        self.scopes = {self.agent.id: scopes, self.scribe.id: list(_SERVICE_SCOPES)}
        # The session only builds calls. The `Caller` supplies the token.
        session = Client("http://127.0.0.1:1", self.agent.id, self.agent.secret).session
        self.calls, self.client = Calls(session), SteppingClient(session)
        self.processes = [SimulatedProcess() for _ in range(3)]
        self.retention = make_job("retention", self.world.state.database)
        self.versions: set[int] = set()
        self.backup: Path | None = None

    # Client actions

    def ask(
        self, call: Call[Any], caller: Caller | None = None, *, limit: int | None = None
    ) -> Any:
        return carry(call, caller or self.agent, limit=limit)

    def play(self, script: Coroutine[Call[Any], Any, Any], *, limit: int | None = None) -> Any:
        return play(script, self.agent, limit=limit)

    def written(self, entry: MemoryEntry) -> None:
        """Assert that a version is never reused, even after a restore."""
        assert entry.version not in self.versions
        self.versions.add(entry.version)

    @rule(
        key=KEYS,
        value=VALUES,
        process_index=PROCESS_INDEX,
        keeps=st.booleans(),
        project=st.sampled_from(["main", "other"]),
    )
    def put(self, *, key: str, value: Any, process_index: int, keeps: bool, project: str) -> None:
        entry = self.ask(self.calls.memory.put(key, value, project=project))
        self.written(entry)
        if keeps:
            self.processes[process_index].view.take([entry])

    @rule(key=KEYS, value=VALUES, delete=st.booleans())
    def another_writes(self, *, key: str, value: Any, delete: bool) -> None:
        reported: dict[str, Any] = {"agent_id": self.agent.id}
        call = (
            self.calls.memory.delete(key, project="main", **reported)
            if delete
            else self.calls.memory.put(key, value, project="main", **reported)
        )
        self.maybe(lambda: self.written(self.ask(call, self.scribe)))

    @rule(key=KEYS, process_index=PROCESS_INDEX)
    def delete(self, key: str, process_index: int) -> None:
        call = self.calls.memory.delete(key, project="main")
        self.maybe(lambda: self.processes[process_index].view.take([self.ask(call)]))

    @rule(key=KEYS, value=VALUES, process_index=PROCESS_INDEX)
    def put_as_it_is_known(self, key: str, value: Any, process_index: int) -> None:
        """Write at the version that the process last saw, which may be stale."""
        known = self.processes[process_index].view.get("main", key)
        version = 0 if known is None else known.version
        call = self.calls.memory.put(key, value, if_version=version, project="main")
        self.maybe(lambda: self.written(self.ask(call)))

    @rule(key=KEYS, value=VALUES)
    def turn(self, key: str, value: Any) -> None:
        done = self.ask(self.calls.leases.turn(memory=[MemoryWrite(key, value, project="main")]))
        for entry in done.memory:
            self.written(entry)

    @rule()
    def publish(self) -> None:
        self.scribe.publish(self.agent)

    @rule()
    def another_process_acks(self) -> None:
        for event in self.agent.claim(limit=2):
            path = f"A/inbox/{event['event_id']}/ack"
            self.agent.post(path, {"claim_generation": event["claim_generation"]})

    @rule(process_index=PROCESS_INDEX)
    def read_on(self, process_index: int) -> None:
        """Read after the cursor; where that is gone, fetch the state and go on from there."""
        process = self.processes[process_index]
        at = process.position
        try:
            page = self.ask(
                self.calls.events.list(at and at.cursor, epoch=(at and at.epoch) or None, limit=3)
            )
            process.position = Position(page.next_cursor, page.epoch)
        except CursorGone as gone:
            state = self.play(fetch_state(self.client, gone.state_url), limit=2)
            process.view.replace(state)
            process.position = Position(state.cursor, state.epoch)
            # The new cursor must be valid.
            self.ask(self.calls.events.list(state.cursor, epoch=state.epoch))

    @rule(process_index=PROCESS_INDEX)
    def sync_a_step(self, process_index: int) -> None:
        """Run one step of a sync, so that other rules can run between its pages."""
        process = self.processes[process_index]
        try:
            if process.syncing is None or process.asks is None:
                process.syncing = sync_view(self.client, process.view)
                process.asks = process.syncing.send(None)
            try:
                response = self.ask(process.asks, limit=2)
            except RestanteError as error:
                process.asks = process.syncing.throw(error)
            else:
                process.asks = process.syncing.send(response)
        except (StopIteration, ApiError):
            process.syncing = process.asks = None

    @rule(process_index=PROCESS_INDEX)
    def restart(self, process_index: int) -> None:
        self.processes[process_index] = SimulatedProcess()

    # Server events

    @rule(seconds=st.sampled_from([1.0, 31.0, 61.0]))
    def pass_time(self, seconds: float) -> None:
        self.world.pass_time(seconds)
        self.sign_in(seconds)

    @rule()
    def retain(self) -> None:
        while self.retention.run_once()["more"]:
            pass

    @rule()
    def back_up(self) -> None:
        self.backup = self.file.with_suffix(".backup")
        copy(self.file, self.backup)

    @precondition(lambda self: self.backup is not None)
    @rule()
    def restore(self) -> None:
        assert self.backup is not None
        copy(self.backup, self.file)
        self.world.pass_time(1.0)
        restore_inboxes(self.world.state.database)
        restore_memory(self.world.state.database)
        self.sign_in(1.0)

    @rule(process_index=PROCESS_INDEX)
    def converge(self, process_index: int) -> None:
        process = self.processes[process_index]
        self.play(sync_view(self.client, process.view))
        assert process.view.values("main") == self.server("main")
        assert process.view.values("other") == self.server("other")

    def teardown(self) -> None:
        for process_index in range(len(self.processes)):
            self.converge(process_index)

    def server(self, project: str) -> dict[str, Any]:
        """Return the server's values for a project, read key by key."""
        agent_id = decode_id(Prefix.AGENT, self.agent.id)
        keys = self.world.state.database.run(
            lambda s: (
                s.execute(
                    select(coordination.MemoryEntry.entry_key).where(
                        coordination.MemoryEntry.agent_id == agent_id,
                        coordination.MemoryEntry.deleted_at.is_(None),
                    )
                )
                .scalars()
                .all()
            )
        )
        found = {}
        for key in set(keys):
            try:
                found[key] = self.ask(self.calls.memory.get(key, project=project)).value
            except ApiError as error:
                if error.status != 404:
                    raise
        return found

    def sign_in(self, seconds: float) -> None:
        """Advance the clock and get new tokens, because the old ones may be invalid."""
        self.agent = self.world.narrowed(self.agent, self.scopes[self.agent.id])
        self.scribe = self.world.narrowed(self.scribe, self.scopes[self.scribe.id])

    def maybe(self, attempt: Callable[[], object]) -> None:
        """Run `attempt`, ignoring missing keys and version conflicts."""
        try:
            attempt()
        except ApiError as error:
            if error.status not in (404, 412):
                raise


_SERVICE_SCOPES = ("tenant:memory:write", "tenant:events:publish")


@pytest.mark.timeout(900)
def test_agent_processes_converge_to_the_server_state(
    tables_on: Callable[[str], tuple[str, Engine]],
) -> None:
    url, engine = tables_on("sqlite")
    empty_tables(engine)
    with open_world(url, {"retention_days": MINUTE / 86_400}) as world:
        of_world = {"world": world, "file": Path(url[10:])}
        agent: Any = type("OneWorld", (MemorySyncMachine,), of_world)
        run_machine(
            agent,
            settings=settings(
                max_examples=max(4, settings().max_examples // 12),
                stateful_step_count=25,
                deadline=None,
                suppress_health_check=list(HealthCheck),
            ),
        )


def test_state_returns_1000_keys_per_page(alice: Caller) -> None:
    writes = [{"project": "main", "key": f"k{n}", "value": {"n": n}} for n in range(3_000)]
    for first in range(0, len(writes), 1_000):
        body = {"memory": writes[first : first + 1_000]}
        response = alice.post("A/inbox/turn", body, headers={"Idempotency-Key": f"k{first}"})
        assert response.status_code == 200, response.text
    pages: list[dict[str, Any]] = []
    path = "A/state"
    while not pages or pages[-1]["next_page_token"] is not None:
        response = alice.get(path, headers={"Accept-Encoding": "gzip"})
        pages.append(orjson.loads(gzip.decompress(response.data)))
        path = f"A/state?page_token={pages[-1]['next_page_token']}"
    assert [len(page["memory"]) for page in pages] == [1_000] * 3
