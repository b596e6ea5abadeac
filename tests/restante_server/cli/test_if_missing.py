"""Test that `--if-missing` creates an object once, even if commands run at the same time."""

from __future__ import annotations

import threading
from concurrent.futures import ThreadPoolExecutor
from typing import Any

import pytest

from restante_server.cli import if_missing, sources
from restante_server.cli.main import main
from tests.restante_server.cli.runner import ServerCli
from tests.support.world import verbs

pytestmark = pytest.mark.quick

COMMANDS = (
    "tenant create globex",
    "project create --tenant acme shop",
    "agent create --tenant acme --name bob",
    "service create --tenant acme --name ci --scope agent:main:publish",
    "source create --tenant acme --name hub --scheme github --project main --to alice",
    "client create --name editor --redirect-uri http://localhost/callback",
    "member invite --tenant acme --email Ada@example.com --role operator",
    "member invite --email root@example.com --role platform_admin",
)
COPIES = 3


@pytest.mark.all_databases
def test_one_of_several_commands_creates_the_object_and_gets_the_secret(
    cli: ServerCli, monkeypatch: pytest.MonkeyPatch
) -> None:
    cli.world.agent("acme", "alice", verbs("main"))
    results: list[dict[str, Any]] = []
    for module in (if_missing, sources):
        monkeypatch.setattr(module, "print_result", lambda data, *_, **__: results.append(data))
    barrier, open_database = threading.Barrier(COPIES), if_missing.open_database

    def open_together() -> Any:
        barrier.wait(60)
        return open_database()

    def run(words: str) -> None:
        main([*words.split(), "--if-missing"], standalone_mode=False)

    monkeypatch.setattr(if_missing, "open_database", open_together)
    with ThreadPoolExecutor(COPIES) as pool:
        for words in COMMANDS:
            results.clear()
            list(pool.map(run, [words] * COPIES))
            assert sorted(result["created"] for result in results) == [False, False, True], words
            assert len({result[f"{words.split()[0]}_id"] for result in results}) == 1
            existing = [result for result in results if not result["created"]]
            assert not any({"secret", "client_secret"} & result.keys() for result in existing)
            assert "/sign-in/" not in str(existing)


def test_existing_agent_is_unchanged_and_a_removed_one_is_an_error(cli: ServerCli) -> None:
    cli.world.agent("acme", "alice", verbs("main", "read"))
    create = "agent create --tenant acme --name alice --grant agent:main:claim"
    assert "already exists" in cli.error(create)
    assert not cli.json(create, "--if-missing")["created"]
    assert cli.list_audited() == []
    cli.json("agent remove --tenant acme alice")
    assert "removed agent" in cli.error(create, "--if-missing")
