"""Test that `--if-missing` creates an object once, even if commands run at the same time."""

from __future__ import annotations

import re
import threading
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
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


AGENT = "agent create --name bob"
SOURCE = "source create --name hub --scheme github --project main --to alice"
CLIENT = "client create --name editor --redirect-uri https://a.example/"
GRANTS = "--grant agent:main:read --grant agent:main:claim"
DIFFERENCES = [
    ("tenant create globex", "tenant create globex --unsigned-ok", "--unsigned-ok"),
    ("tenant create globex --unsigned-ok", "tenant create globex", ""),
    (f"{AGENT} {GRANTS} --capability a --description A --a2a", AGENT, ""),
    (f"{AGENT} {GRANTS}", f"{AGENT} --grant agent:main:claim {GRANTS}", ""),
    (
        f"{AGENT} {GRANTS} --capability a",
        f"{AGENT} --a2a --description A --capability b --grant agent:main:read",
        "--grant, --capability, --description, --a2a",
    ),
    (f"{AGENT} {GRANTS}", f"{AGENT} --grant nonsense", "--grant"),
    (
        "service create --name ci --scope agent:main:publish",
        "service create --name ci --scope tenant:events:publish",
        "--scope",
    ),
    (CLIENT, f"{CLIENT} --redirect-uri https://b.example/", "--redirect-uri"),
    (
        "member invite --email ada@example.com --role operator",
        "member invite --email Ada@example.com --role reviewer",
        "--role",
    ),
    (f"{SOURCE} --type push --allow-loops --newest-only", f"{SOURCE} --ignore-own-messages", ""),
    (f"{SOURCE} --newest-only --supersede-type a", f"{SOURCE} --newest-only", ""),
    (
        f"{SOURCE} --newest-only --supersede-type a",
        f"{SOURCE} --supersede-type b",
        "--supersede-type",
    ),
    (
        f"{SOURCE} --allow-loops",
        f"{SOURCE} --type push --stop-loops --newest-only --ordering-key-pointer nonsense",
        "--type, --ordering-key-pointer, --stop-loops, --newest-only",
    ),
    (
        SOURCE,
        "source create --name hub --scheme slack --project other --to nobody",
        "--scheme, --project, --recipient",
    ),
]


@pytest.mark.parametrize(("first", "second", "expected"), DIFFERENCES)
def test_given_options_that_differ_are_named(
    cli: ServerCli, first: str, second: str, expected: str
) -> None:
    cli.world.agent("acme", "alice", verbs("main"))
    tenant = () if first.startswith(("tenant", "client")) else ("--tenant", "acme")
    cli.json(first, *tenant)
    audited = cli.list_audited()
    for output in ((), ("--json",)):
        same, other = (cli.run(w, *tenant, "--if-missing", *output) for w in (first, second))
        assert (same.exit_code, other.exit_code, same.stderr) == (0, 0, "")
        assert other.stdout == same.stdout
        assert "".join(re.findall(r"not applied: (.+)\.\n", other.stderr)) == expected
    assert cli.list_audited() == audited


def test_different_secret_is_named_and_not_printed(cli: ServerCli, tmp_path: Path) -> None:
    alice, file = cli.world.agent("acme", "alice", verbs("main")), tmp_path / "secret"
    create = (SOURCE.replace("alice", alice.id), "--tenant", "acme", "--if-missing")
    for secret, differs in (("hunter-1", False), ("hunter-1", False), ("hunter-2", True)):
        file.write_text(secret)
        result = cli.run(*create, "--secret-file", str(file))
        assert (result.exit_code, "hunter" in result.output) == (0, False)
        assert result.stderr.endswith(": --secret-file.\n") if differs else not result.stderr
