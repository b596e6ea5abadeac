"""Memory, state and turns against a real server."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path
from typing import Any

import anyio
import pytest

from restante_agent import (
    Ack,
    Agent,
    AsyncAgent,
    Delivery,
    MemoryView,
    NotFound,
    Publication,
    Reject,
    Release,
    Turn,
    VersionConflict,
    catch_up,
    catch_up_async,
)
from restante_agent.errors import CursorGone, RevisionGone, TurnConflict
from restante_agent.types import MemoryEntry, MemoryWrite, Settlement, State
from restante_agent.worker.actions import MAX_FREE_CONFLICTS
from restante_agent.worker.journal import Journal, Position
from tests.sdk.js.node_tests import run_node
from tests.sdk.python.real_server import PROJECT, Account, SdkServer, start_sdk_server

pytestmark = pytest.mark.slow

ALL = ("read", "claim", "publish", "memory")


@pytest.fixture(scope="module")
def server(tmp_path_factory: pytest.TempPathFactory) -> Iterator[SdkServer]:
    made = start_sdk_server(tmp_path_factory.mktemp("served"))
    yield made
    made.served.stop()


def make_publication(account: Account, **members: Any) -> Publication:
    return Publication(
        recipients=[account.client_id],
        project=PROJECT,
        payload={"type": "note", **members},
        max_attempts=1,
    )


def test_put_get_patch_and_delete(server: SdkServer) -> None:
    agent = server.agent(*ALL)
    with agent.client() as client:
        key = "répertoire/a b?#%"
        first = client.memory.put(key, {"n": 2**70, "x": None}, if_version=0)
        assert (first.version, first.value, first.deleted) == (1, {"n": 2**70, "x": None}, False)
        assert client.memory.get(key) == first
        merged = client.memory.patch(key, {"x": 1}, if_version=1)
        assert merged.value == {"n": 2**70, "x": 1}
        with pytest.raises(VersionConflict) as refused:
            client.memory.put(key, 1, if_version=1)
        assert refused.value.current_version == 2
        gone = client.memory.delete(key)
        assert (gone.deleted, gone.value, gone.version) == (True, None, 3)
        with pytest.raises(NotFound):
            client.memory.get(key)
        assert client.memory.put(key, None).value is None
        changes = client.memory.list(0)
        assert [(e.key, e.version) for e in changes.entries] == [(key, 4)]
        with pytest.raises(RevisionGone) as lost:
            client.memory.list(9)
        assert lost.value.state_url is not None
        assert client.inbox.state(lost.value.state_url).memory_revision == 4


def test_service_writes_an_agents_memory(server: SdkServer) -> None:
    agent, scribe = server.agent(*ALL), server.service("tenant:memory:write")
    with agent.client() as client, scribe.client() as writer:
        entry = writer.memory.put("k", 1, agent_id=agent.client_id)
        (event,) = client.events.list().events
        assert (event.type, event.payload["version"]) == ("memory_update", entry.version)


def test_view_catches_up_with_the_server(server: SdkServer) -> None:
    agent = server.agent(*ALL)
    with agent.client() as client:
        for number in range(25):
            client.memory.put(f"k{number}", number)
        first = client.inbox.state(limit=10)
        assert len(first.memory) == 10
        assert client.inbox.state(page_token=first.next_page_token).next_page_token is None
        view = MemoryView()
        catch_up(client, view)
        assert view.values(PROJECT) == {f"k{number}": number for number in range(25)}
        client.memory.delete("k3")
        view.take([client.memory.put("k4", "new")])
        catch_up(client, view)
        assert view.get(PROJECT, "k3") is None
        assert view.get(PROJECT, "k4").value == "new"  # type: ignore[union-attr]  # The key exists.

    async def likewise() -> None:
        other = MemoryView()
        async with agent.async_client() as client:
            await client.memory.put("async", 1)
            await catch_up_async(client, other)
        assert other.values(PROJECT) == {**view.values(PROJECT), "async": 1}

    anyio.run(likewise)


def test_turn_applies_all_parts_or_none(server: SdkServer) -> None:
    agent, other = server.agent(*ALL), server.agent()
    with agent.client() as client:
        client.publish_many([make_publication(agent), make_publication(agent)])
        one, two = client.claim(limit=2).events
        parts: dict[str, Any] = {
            "memory": [MemoryWrite("k", {"a": 1}, if_version=0)],
            "publish": [make_publication(other)],
            "projects": [PROJECT],
        }
        settlements = [
            Settlement(one.event_id, 1, Ack({"n": 1})),
            Settlement(two.event_id, 1, Release(delay_seconds=60)),
        ]
        done = client.leases.turn(settlements, idempotency_key="first", **parts)
        assert [a.status for a in (*done.ack, *done.release)] == ["completed", "pending"]
        assert [(e.key, e.version) for e in done.memory] == [("k", 1)]
        assert [e.recipient_id for e in done.publish] == [other.client_id]
        assert client.leases.turn(settlements, idempotency_key="first", **parts).replayed
        with pytest.raises(TurnConflict) as refused:
            client.leases.turn(settlements, **parts)
        assert refused.value.is_stale
        assert {f["part"] for f in refused.value.failures} == {"ack", "release", "memory"}
        assert "memory[0]" in str(refused.value)


def handler_results(other: Account, seen: list[Delivery]) -> Any:
    """Return the handler's result for the event's `n`."""

    def handle(delivery: Delivery) -> Any:
        seen.append(delivery)
        number = delivery.event.payload.get("n")
        match number:
            case 0:
                return Turn(
                    ack={"done": True},
                    publish=[make_publication(other, n=10)],
                    memory={"k": 1, "gone": None},
                )
            case 1:
                return Turn(reject=Reject("never"), memory=[MemoryWrite("l", 2)])
            case 2:  # The server refuses this turn, so the attempt fails and nothing is applied.
                return Turn(memory=[MemoryWrite("k", 3, if_version=99)])
            case _:
                return Turn(ack=Ack(), release=Release())

    return handle


@pytest.mark.parametrize("kind", ["blocking", "async"])
def test_handler_can_return_turns(server: SdkServer, tmp_path: Path, kind: str) -> None:
    agent, other = server.agent(*ALL), server.agent()
    with agent.client() as client:
        client.publish_many([make_publication(agent, n=n) for n in range(4)])
        client.memory.put("gone", 1)
        seen: list[Delivery] = []
        handle = handler_results(other, seen)
        if kind == "blocking":
            summary = Agent(client, handle, state_dir=tmp_path).run(
                until_empty=True, handle_signals=False
            )
        else:

            async def handle_async(delivery: Delivery) -> Any:
                return handle(delivery)

            async def run() -> Any:
                async with agent.async_client() as working:
                    return await AsyncAgent(working, handle_async, state_dir=tmp_path).run(
                        until_empty=True, handle_signals=False
                    )

            summary = anyio.run(run)
        assert (summary.acked, summary.rejected, summary.failed) == (1, 1, 1)
        assert client.receipts.get(seen[0].event.event_id).result == {"done": True}
        assert client.memory.get("k").value == 1
        assert client.memory.get("l").value == 2
        with pytest.raises(NotFound):
            client.memory.get("gone")
        assert client.events.get(seen[2].event.event_id).status == "pending"
        odd = client.events.get(seen[3].event.event_id).last_error
        assert odd is not None
        assert odd["code"] == "handler_result"
    with other.client() as reading:
        assert [e.payload["n"] for e in reading.events.list().events] == [10]


def test_recovery_hook_receives_the_whole_state(server: SdkServer, tmp_path: Path) -> None:
    agent = server.agent(*ALL)
    with agent.client() as client:
        for number in range(5):
            client.memory.put(f"k{number}", number)
        client.memory.delete("k0")
        client.publish(make_publication(agent, n=1))
        given: list[tuple[CursorGone, State | None]] = []
        runner = Agent(
            client,
            lambda _: None,
            state_dir=tmp_path,
            recovery=lambda gone, state: given.append((gone, state)),
        )
        record = Journal(runner.state_dir / "record.sqlite3")
        record.reset(Position(50, "of-another-time"))
        record.close()
        assert runner.run(until_empty=True, handle_signals=False).acked == 1
        ((gone, state),) = given
        assert gone.reason == "epoch"
        assert state is not None
        assert {e.key: e.value for e in state.memory} == {f"k{n}": n for n in range(1, 5)}
        assert (state.cursor, state.memory_revision) == (1, 6)


def entry(key: str, version: int, value: Any = 1, *, deleted: bool = False) -> MemoryEntry:
    return MemoryEntry(project="p", key=key, version=version, value=value, deleted=deleted)


def state(revision: int, *entries: MemoryEntry, epoch: str = "e") -> State:
    return State(cursor=0, epoch=epoch, memory_revision=revision, memory=entries)


def test_view_keeps_the_higher_version() -> None:
    view = MemoryView()
    view.take([entry("k", 3, "new"), entry("k", 2, "old"), entry("l", 1)])
    assert view.values("p") == {"k": "new", "l": 1}
    view.take([entry("l", 4, deleted=True), entry("l", 1)])
    assert view.values("p") == {"k": "new"}
    # An older snapshot keeps the view's newer write and removes the keys that it lacks.
    view.take([entry("m", 9, "own")])
    view.replace(state(5, entry("n", 5)))
    assert view.values("p") == {"n": 1} | {"m": "own"}


def test_view_is_cleared_when_the_epoch_changes() -> None:
    view = MemoryView()
    view.replace(state(5, entry("k", 5)))
    view.take([entry("lost", 900)])
    view.replace(state(6, entry("k", 6, 2), epoch="f"))
    assert view.values("p") == {"k": 2}
    assert view.revision == 6


def test_memory_commands(server: SdkServer, tmp_path: Path) -> None:
    agent = server.agent(*ALL)

    def run(*words: str, stdin: str = "") -> tuple[int, str, str]:
        ended = agent.run("memory", *words, state=tmp_path, stdin=stdin)
        return ended.returncode, ended.stdout.strip(), ended.stderr

    here = ("--project", PROJECT)
    assert run("put", "a/b", '{"n": 1}', *here)[:2] == (0, "a/b is at version 1")
    assert run("put", "c", *here, stdin='"text"')[0] == 0
    assert run("get", "a/b", *here)[:2] == (0, '{"n":1}')
    assert run("put", "c", "2", "--if-version", "1", *here)[0] == 3
    code, _, stderr = run("put", "c", "text", *here)
    assert (code, "needs quotes" in stderr) == (2, True)
    listed = run("ls")[1].splitlines()
    assert [line.split()[1] for line in listed[1:]] == ["a/b", "c"]
    assert run("rm", "c", *here)[:2] == (0, "c was deleted at version 3")
    assert len(run("ls", "--project", PROJECT, "--json")[1].split('"project"')) == 2


@pytest.mark.slow
@pytest.mark.parametrize("language", ["python", "node"])
def test_only_a_repeated_version_conflict_uses_an_attempt(
    server: SdkServer, tmp_path: Path, language: str
) -> None:
    account = server.agent(*ALL)
    program = """
        const handle = () => new Turn({ memory: [{ key: "count", value: 1, ifVersion: 7 }] });
        await new Agent(new Client(), handle).run({ untilEmpty: true });
    """
    with account.client() as client:
        old = client.publish(account.client_id, {}, max_attempts=1)
        for _ in range(MAX_FREE_CONFLICTS):
            client.release(client.claim()[0])
        new = client.publish(account.client_id, {}, max_attempts=1)
        if language == "node":
            run_node(account, tmp_path, program)
        else:
            turn = Turn(memory=[MemoryWrite("count", 1, if_version=7)])
            Agent(client, lambda _: turn, state_dir=tmp_path).run(until_empty=True)
        retried, failed = client.events.get(new.event_id), client.events.get(old.event_id)
    assert (retried.status, retried.attempts) == ("pending", 0)
    assert failed.last_error is not None
    assert (failed.status, failed.last_error["code"]) == ("quarantined", "turn_conflict")
