"""Asking, assignments and rooms against a real server, from Python and from the command line."""

from __future__ import annotations

import json
import shlex
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager
from pathlib import Path
from typing import Any

import anyio
import pytest
from click.testing import CliRunner, Result

from restante_agent import (
    Agent,
    AskFailed,
    AskTimedOut,
    AsyncAgent,
    Client,
    Delivery,
    NotFound,
    Publication,
    Reject,
    caused_by,
)
from restante_agent.cli.main import main
from restante_agent.errors import RecipientRefused
from tests.sdk.python.agents import running
from tests.sdk.python.command_line import COMMAND
from tests.sdk.python.real_server import PROJECT, Account, SdkServer, start_sdk_server
from tests.support.waiting import wait_until

pytestmark = pytest.mark.slow

HOSTILE = "\x1b[2J\x9b\u202e"


@pytest.fixture(scope="module")
def server(tmp_path_factory: pytest.TempPathFactory) -> Iterator[SdkServer]:
    started = start_sdk_server(tmp_path_factory.mktemp("served"))
    yield started
    started.served.kill()


@pytest.fixture(scope="module")
def asker(server: SdkServer) -> Account:
    return server.named_agent("asker")


@pytest.fixture
def client(asker: Account) -> Iterator[Client]:
    with asker.client() as opened:
        yield opened


@contextmanager
def answering(account: Account, handler: Callable[[Delivery], Any], path: Path) -> Iterator[None]:
    with account.client() as own, running(Agent(own, handler, state_dir=path)):
        yield


def answer_next(account: Account, result: Any = None, *, reject: str | None = None) -> None:
    with account.client() as own:
        (event,) = own.claim(limit=1, wait_seconds=30).events
        if reject:
            own.reject(event.event_id, event.claim_generation, reason=reject)
        else:
            own.ack(event.event_id, event.claim_generation, result=result)


def ask_without_waiting(client: Client, *to: str, **options: Any) -> str:
    with pytest.raises(AskTimedOut) as raised:
        client.ask(*to, payload={}, timeout=0, **options)
    assert raised.value.event_id
    return raised.value.event_id


def start_task(client: Client, name: str, peer: str) -> str:
    task = Publication(recipients=[name], type="task", payload={"peer": peer})
    return client.publish(task).events[0].event_id


def test_ask_returns_the_result_or_the_reason(
    server: SdkServer, client: Client, tmp_path: Path
) -> None:
    def handle(delivery: Delivery) -> Any:
        return delivery.event.payload.get("echo", Reject("No echo."))

    with answering(server.named_agent("echo"), handle, tmp_path):
        assert client.ask("echo", {"echo": [1, "two"]}) == [1, "two"]
        assert client.ask("echo", {"echo": None}) is None
        with pytest.raises(AskFailed, match=r"quarantined.*rejected: No echo"):
            client.ask("echo", {})
        with server.named_agent("only-publishes", "publish").client() as limited:
            assert limited.ask("echo", {"echo": 1}, project=PROJECT) == 1
    with pytest.raises(RecipientRefused):
        client.ask("nobody", {})


def test_cancellation_and_expiry_raise_with_the_reason(server: SdkServer, client: Client) -> None:
    server.named_agent("offline")
    event_id = ask_without_waiting(client, "offline")
    client.events.cancel(event_id, reason="Too late.", project=PROJECT)
    with pytest.raises(AskFailed, match=r"cancelled.*Too late"):
        client.wait_for_result(event_id)
    with pytest.raises(AskFailed, match=r"expired.*expires_at"):
        client.ask("offline", {}, expires_in_seconds=0.01)


def test_late_answer_arrives_in_the_receipt_and_as_a_report(server: SdkServer) -> None:
    slow = server.named_agent("slow")
    with server.named_agent("impatient").client() as client:
        event_id = ask_without_waiting(client, "slow", report=["completed"])
        answer_next(slow, {"late": True})
        assert client.wait_for_result(event_id) == {"late": True}
        (event,) = client.claim(wait_seconds=30).events
    report = event.delivery_report
    assert report is not None
    assert (report.event_id, report.status) == (event_id, "completed")
    assert report.result == {"late": True}


def test_ask_by_capability_follows_rerouting(server: SdkServer, client: Client) -> None:
    with pytest.raises(AskFailed, match=r"unroutable.*Reason"):
        client.ask(capability="sum", payload={})
    first = server.named_agent("first", capabilities=["sum"])
    event_id = ask_without_waiting(client, capability="sum", report=["completed"])
    second = server.named_agent("second", capabilities=["sum"])
    answer_next(first, reject="Cannot add.")
    answer_next(second, 5)
    assert client.wait_for_result(event_id) == 5
    report = client.claim(wait_seconds=30).events[0].delivery_report
    assert report is not None
    assert client.assignments.get(report.assignment_id or "").result == report.result == 5
    assert [entry.name for entry in client.agents.list(capability="sum")] == ["first", "second"]


def test_threaded_agents_that_ask_each_other_both_finish(
    server: SdkServer, client: Client, tmp_path: Path
) -> None:
    def handle(delivery: Delivery) -> Any:
        event = delivery.event
        if event.type == "task":
            return clients[event.payload["peer"]].ask(event.payload["peer"], {})
        return event.causation_id

    accounts = [server.named_agent(name) for name in ("thread-a", "thread-b")]
    tasks = [start_task(client, "thread-a", "thread-b"), start_task(client, "thread-b", "thread-a")]
    with ExitStack() as stack:
        own = [stack.enter_context(account.client()) for account in accounts]
        clients = {"thread-b": own[0], "thread-a": own[1]}  # by peer
        for account in accounts:
            stack.enter_context(answering(account, handle, tmp_path))
        assert [client.wait_for_result(task) for task in tasks] == tasks


@pytest.mark.anyio
async def test_async_agents_that_ask_each_other_both_finish(
    server: SdkServer, asker: Account, client: Client, tmp_path: Path
) -> None:
    async def serve(account: Account) -> None:
        async def handle(delivery: Delivery) -> Any:
            event = delivery.event
            if event.type == "task":
                return await own.ask(event.payload["peer"], {})
            return event.causation_id

        async with account.async_client() as own:
            await AsyncAgent(own, handle, state_dir=tmp_path).run()

    accounts = [server.named_agent(name) for name in ("async-a", "async-b")]
    tasks = [start_task(client, "async-a", "async-b"), start_task(client, "async-b", "async-a")]
    async with asker.async_client() as waiter, anyio.create_task_group() as group:
        for account in accounts:
            group.start_soon(serve, account)
        results = [await waiter.wait_for_result(task) for task in tasks]
        group.cancel_scope.cancel()
    assert results == tasks


def test_commands_that_ask_each_other_both_finish(
    server: SdkServer, client: Client, tmp_path: Path
) -> None:
    peers = {"shell-a": "shell-b", "shell-b": "shell-a"}
    accounts = {name: server.named_agent(name) for name in peers}
    tasks = [start_task(client, name, peer) for name, peer in peers.items()]
    with ExitStack() as stack:
        for name, peer in peers.items():
            ask = shlex.join([*COMMAND, "ask", "--to", peer, "{}"])
            script = f'if [ "$RESTANTE_EVENT_TYPE" = task ]; then {ask}; else cat; fi'
            arguments = ("listen", "--pass-credentials", "--exec", script)
            stack.callback(
                accounts[name].start(*arguments, state=tmp_path, log=tmp_path / name).stop
            )
        questions = [client.wait_for_result(task, timeout=90) for task in tasks]
    assert [(item["causation_id"], item["hops"]) for item in questions] == [(t, 1) for t in tasks]


def test_agent_that_always_asks_itself_stops_at_the_hop_limit(
    server: SdkServer, tmp_path: Path
) -> None:
    server.administer("POST", "projects", slug="ring")
    server.administer("PATCH", "projects/ring", max_hops=2)
    account, reasons = server.named_agent("ring", project="ring"), []

    def handle(delivery: Delivery) -> int:
        try:
            return int(own.ask("ring", {}))
        except AskFailed as error:
            reasons.append(error.reason.partition(":")[0])
            return delivery.event.hops

    with account.client() as own, answering(account, handle, tmp_path):
        assert own.ask("ring", {}) == 2
    assert reasons == ["loop"]


@pytest.mark.parametrize("kind", ["name", "capability", "exec"])
def test_chain_of_questions_unwinds_without_retries(
    server: SdkServer, tmp_path: Path, kind: str
) -> None:
    name = f"chain-{kind}"
    server.administer("POST", "projects", slug=name)
    server.administer("PATCH", f"projects/{name}", max_hops=2)
    account = server.named_agent(name, project=name, capabilities=[name])
    target: dict[str, Any] = {"capability" if kind == "capability" else "to": name, "payload": {}}
    with account.client() as own, ExitStack() as stack:
        if kind == "exec":
            script = shlex.join([*COMMAND, "ask", "--to", name, "{}"]) + " 2>/dev/null || exit 1"
            arguments = ("listen", "--pass-credentials", "--exec", script)
            stack.callback(account.start(*arguments, state=tmp_path, log=tmp_path / "log").stop)
        else:
            stack.enter_context(answering(account, lambda _: own.ask(**target), tmp_path))
        with pytest.raises(AskFailed) as raised:
            own.ask(**target, timeout=120)
        assert own.inbox.stats().head == 4
    expected = "loop" if kind == "capability" else "loop: The event has 3 hops, but"
    assert raised.value.is_loop
    assert raised.value.reason.startswith(expected)


@pytest.mark.parametrize("target", ["to", "capability"])
def test_retry_with_an_idempotency_key_waits_for_the_same_question(
    server: SdkServer, command: Callable[..., Result], target: str
) -> None:
    name = f"slow-{target}"
    server.named_agent(name, capabilities=[name])
    arguments = ("ask", f"--{target}", name, "--timeout", "0", "--idempotency-key", name, "{}")
    first, second = (command(*arguments, code=8).stderr for _ in range(2))
    assert first == second
    assert first.count(first.split()[1]) == 2  # The error and the hint name the same ID.


def test_commands_explain_wrong_ids_scopes_and_reports(
    server: SdkServer, command: Callable[..., Result], tmp_path: Path
) -> None:
    def run_as(account: Account, *arguments: str) -> Result:
        return CliRunner().invoke(main, arguments, env=account.environment(tmp_path))

    assert "room ls" in command("room", "post", "release", '"x"', code=2).stderr
    assert "assignment show" in command("receipt", "asg_1", code=2).stderr
    ask = ("ask", "--to", "reader", "--timeout", "0", "--report", "completed", "{}")
    assert run_as(server.named_agent("reader", "read", "claim"), *ask).exit_code == 5
    service = server.service("tenant:events:publish")
    assert "a service has no inbox" in run_as(service, *ask, "--project", PROJECT).stderr
    assert "Warning" not in command(*ask, code=8).stderr


def test_worker_and_stats_explain_the_throttle(
    server: SdkServer, client: Client, tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    account = server.named_agent("limited")
    server.administer("PATCH", f"agents/{account.client_id}", max_claims_per_hour=1)
    for _ in range(2):
        ask_without_waiting(client, "limited")
    with account.client() as own:
        Agent(own, lambda _: None, state_dir=tmp_path).run(until_empty=True)
    assert sum("is throttled until 2" in message for message in caplog.messages) == 1
    stats = CliRunner().invoke(main, ["stats"], env=account.environment(tmp_path))
    assert "is throttled until 2" in stats.stdout


def test_posts_and_assignments_get_the_cause_and_keys_ignore_it(
    server: SdkServer, client: Client
) -> None:
    member = server.named_agent("member")
    room = client.rooms.create("team", ["member"])
    note = Publication(recipients=["member"], type="note", payload={})
    with caused_by("evt_one"):
        client.rooms.post(room.room_id, "Hello")
        task = client.assignments.create({}, candidates=["member"])
        first = client.publish(note, idempotency_key="once")
    with caused_by("evt_two"):
        (repeat,) = client.publish(note, idempotency_key="once").events
    assert (repeat.event_id, repeat.existing) == (first.events[0].event_id, True)
    assert client.assignments.cancel(task.assignment_id, reason="No.").state == "cancelled"
    with member.client() as own:
        assert [event.causation_id for event in own.events.list().events] == ["evt_one"] * 3
        assert [post.content for post in own.rooms.list_posts(room.room_id).posts] == ["Hello"]
        assert [item.name for item in own.rooms.list()] == ["team"]
        client.rooms.remove_member(room.room_id, "member")
        with pytest.raises(NotFound):
            own.rooms.get(room.room_id)


@pytest.fixture
def command(asker: Account, tmp_path: Path) -> Callable[..., Result]:
    def run(*arguments: str, code: int = 0) -> Result:
        done = CliRunner().invoke(main, arguments, env=asker.environment(tmp_path))
        assert done.exit_code == code, done.output
        assert all(line.isprintable() for line in done.output.splitlines())
        return done

    return run


def test_ask_receipt_and_agents_commands(server: SdkServer, command: Callable[..., Result]) -> None:
    peer = server.named_agent("peer", capabilities=["peer"], description="Helps.")
    assert "Helps." in command("agents").stdout
    (entry,) = json.loads(command("agents", "--capability", "peer", "--json").stdout)["agents"]
    assert entry["agent_id"] == peer.client_id

    late = command("ask", "--to", "peer", "--timeout", "0", "--json", "{}", code=8)
    event_id = json.loads(late.stdout)["error"]["event_id"]
    assert f"restante-agent receipt {event_id}" in late.stderr
    answer_next(peer, HOSTILE)
    assert "completed" in command("receipt", event_id, "--wait", "60").stdout
    assert json.loads(command("receipt", event_id, "--json").stdout)["result"] == HOSTILE

    with ThreadPoolExecutor(1) as pool:
        pool.submit(answer_next, peer, HOSTILE)
        assert json.loads(command("ask", "--capability", "peer", "{}").stdout) == HOSTILE
        pool.submit(answer_next, peer, reject="\u202eNo.")
        failed = json.loads(command("ask", "--to", "peer", "--json", "{}", code=9).stdout)["error"]
    assert (failed["status"], failed["reason"]) == ("quarantined", "rejected: \u202eNo.")
    command("ask", "{}", code=2)
    command("ask", "--to", "nobody", "{}", code=3)


def test_assignment_and_room_commands(server: SdkServer, command: Callable[..., Result]) -> None:
    def run_json(*arguments: str) -> Any:
        return json.loads(command(*arguments, "--json").stdout)

    worker = server.named_agent("worker")
    done, dropped = (
        run_json("assignment", "create", "--candidate", "worker", "{}")["assignment_id"]
        for _ in range(2)
    )
    assert "cancelled" in command("assignment", "cancel", dropped, "--reason", "No.").stdout
    answer_next(worker, HOSTILE)
    assert "completed" in command("assignment", "show", done, "--wait", "60").stdout

    room_id = run_json("room", "create", "lobby")["room_id"]
    assert worker.client_id in run_json("room", "add", room_id, "worker")["members"]
    assert "number 1" in command("room", "post", room_id, json.dumps(HOSTILE)).stdout
    assert "[2J" in command("room", "posts", room_id).stdout
    assert run_json("room", "posts", room_id, "--after", "1")["posts"] == []
    assert "lobby" in command("room", "ls").stdout
    command("room", "remove", room_id, "worker")
    assert worker.client_id not in command("room", "show", room_id).stdout


def test_ask_survives_a_server_restart(server: SdkServer, client: Client) -> None:
    survivor = server.named_agent("survivor")
    with ThreadPoolExecutor(1) as pool, survivor.client() as own:
        answer = pool.submit(client.ask, "survivor", {}, timeout=100)
        wait_until(lambda: own.inbox.stats().head, "the question is published")
        server.served.restart()
        answer_next(survivor, "still here")
        assert answer.result() == "still here"
        assert own.inbox.stats().head == 1
