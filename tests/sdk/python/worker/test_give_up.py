"""A run with `until_empty` gives up on an unavailable server. Other runs retry forever."""

from __future__ import annotations

import json
from pathlib import Path

import anyio
import pytest
from click.testing import CliRunner

from restante_agent import (
    Agent,
    AsyncAgent,
    AsyncClient,
    Client,
    ConfigurationError,
    CursorGone,
    Delivery,
    Unreachable,
)
from restante_agent.cli.main import main
from restante_agent.errors import ServerError
from tests.sdk.python.agents import FetcherFactory, ManualFetcher
from tests.sdk.python.fake_inbox import FakeInbox
from tests.sdk.python.fake_responses import AGENT, SECRET, problem
from tests.sdk.python.faults import unreachable
from tests.support.ports import free_port


def unused_url() -> str:
    """Return a URL at which nothing listens."""
    return f"http://127.0.0.1:{free_port()}"


def seconds_until_raised(run: ManualFetcher, error: type[Exception]) -> float:
    """Fetch until `error` is raised, and return the elapsed seconds."""
    started = run.clock.now

    def fetch_repeatedly() -> None:
        for _ in range(1000):
            run.once()

    with pytest.raises(error):
        fetch_repeatedly()
    return run.clock.now - started


def test_gives_up_on_a_server_that_never_responds(
    make_fetcher: FetcherFactory, inbox: FakeInbox
) -> None:
    inbox.before = unreachable
    run = make_fetcher(until_empty=True, give_up_seconds=60.0, waits_for_access=False)
    assert 10 < seconds_until_raised(run, Unreachable) <= 60


def test_timeout_starts_at_the_first_failure(
    make_fetcher: FetcherFactory, inbox: FakeInbox
) -> None:
    run = make_fetcher(until_empty=True, give_up_seconds=60.0, waits_for_access=False)
    run.once()
    run.clock.now += 600
    inbox.before = lambda *_: problem(500, "internal-error")
    assert seconds_until_raised(run, ServerError) <= 60 + 2.4  # The poll interval comes first.


def test_retry_after_beyond_the_timeout_gives_up_immediately(
    make_fetcher: FetcherFactory, inbox: FakeInbox
) -> None:
    inbox.before = lambda *_: problem(503, "overloaded", retry_after=90)
    run = make_fetcher(until_empty=True, give_up_seconds=60.0, waits_for_access=False)
    assert seconds_until_raised(run, ServerError) == 0


def test_short_outages_do_not_add_up(make_fetcher: FetcherFactory, inbox: FakeInbox) -> None:
    run = make_fetcher(until_empty=True, give_up_seconds=60.0, waits_for_access=False)
    inbox.publish()
    for _ in range(20):
        inbox.before = unreachable
        run.once()
        inbox.before = lambda *_: None
        run.once()
    assert run.state.schedule.exceeds(0.0) is False


def test_does_not_give_up_while_a_lease_is_held(
    make_fetcher: FetcherFactory, inbox: FakeInbox
) -> None:
    run = make_fetcher(until_empty=True, give_up_seconds=0.0, waits_for_access=False)
    inbox.publish()
    claim = run.fetch()
    assert claim is not None
    held = run.state.add_leases(claim)[0]
    inbox.before = unreachable
    run.once()
    run.state.leases.remove(held)
    assert seconds_until_raised(run, Unreachable) <= 2


def test_gives_up_on_repeated_cursor_gone(make_fetcher: FetcherFactory, inbox: FakeInbox) -> None:
    run = make_fetcher(until_empty=True, give_up_seconds=60.0, waits_for_access=False)
    where = {"reason": "retention", "oldest_cursor": 1, "head": 5, "epoch": "ep_1"}
    gone = problem(410, "cursor-gone", **where, lost=None, state_url=None)
    inbox.before = lambda _method, path, _body: gone if path.endswith("/claim") else None
    assert seconds_until_raised(run, CursorGone) <= 60


def test_normal_run_retries_forever(make_fetcher: FetcherFactory, inbox: FakeInbox) -> None:
    inbox.before = unreachable
    run = make_fetcher()
    for _ in range(500):
        assert run.once() == 0


def test_negative_give_up_seconds_is_rejected(client: Client, tmp_path: Path) -> None:
    agent = Agent(client, lambda _: None, state_dir=tmp_path)
    with pytest.raises(ConfigurationError, match="give_up_seconds"):
        agent.run(until_empty=True, give_up_seconds=-1)


def test_async_agent_gives_up(tmp_path: Path) -> None:
    async def run() -> None:
        async with AsyncClient(unused_url(), AGENT, SECRET) as client:

            async def handle(_: Delivery) -> None:
                await anyio.lowlevel.checkpoint()

            agent = AsyncAgent(client, handle, state_dir=tmp_path, stream=False)
            await agent.run(until_empty=True, give_up_seconds=0)

    with pytest.raises(Unreachable):
        anyio.run(run)


def test_listen_command_exits_with_6(tmp_path: Path) -> None:
    arguments = [
        "listen",
        "--until-empty",
        "--give-up",
        "0",
        "--no-stream",
        "--exec",
        "cat",
        "--json",
    ]
    where = ["--url", unused_url(), "--client-id", AGENT, "--state-dir", str(tmp_path)]
    result = CliRunner().invoke(main, [*arguments, *where], env={"RESTANTE_CLIENT_SECRET": SECRET})
    assert result.exit_code == 6
    assert json.loads(result.stdout)["error"]["kind"] == "Unreachable"
    assert "restante-agent: " in result.stderr
