"""`listen --harness` with the real Claude Code and Codex: restrictions and conversations."""

from __future__ import annotations

import json
from pathlib import Path
from threading import Event

import pytest

from tests.sdk.python.harness.settings import plant_permissive_settings
from tests.sdk.python.harness.workstation import (
    PROMPT,
    PROVIDER_KEY,
    Workstation,
    both_harnesses,
    list_descendants,
)
from tests.sdk.python.real_server import SdkServer
from tests.support.processes import is_running
from tests.support.programs.mcp_clients.launch import PRIVATE_MARKER, plant_private_files
from tests.support.scripted_model import TOO_LONG
from tests.support.waiting import wait_until

pytestmark = [pytest.mark.slow, pytest.mark.timeout(240, func_only=True)]
MACOS = {
    "SIMULATED_SYSTEM": "macos",
    "PYTHONPATH": str(Path(__file__).parents[3] / "end_to_end/portability/simulation"),
}


def block_model(station: Workstation) -> None:
    released = Event()
    station.stack.callback(released.set)
    station.model.respond = lambda *_: str(released.wait())


@both_harnesses
def test_uses_the_users_provider_but_no_tools_hooks_or_files(
    station: Workstation, harness: str
) -> None:
    plant_permissive_settings(station)
    station.listen(harness, "--folder=work")
    assert station.ask(plant_private_files(station.home)).result == "Done."
    assert {key.removeprefix("Bearer ") for key in station.model.credentials} == {PROVIDER_KEY}
    assert PROMPT in station.latest_request
    assert "/ship" in station.latest_request
    assert PRIVATE_MARKER not in json.dumps(station.model.requests)
    tools = {tool.get("name") for tool in station.model.requests[-1].get("tools", ())}
    assert tools <= {"message_user"}
    assert not (station.home / "ran").exists()


def test_claude_code_tools_can_only_read_the_folder(station: Workstation) -> None:
    plant_permissive_settings(station)
    (station.folder / "link").symlink_to(station.home / "state/key")
    names = ("readme.txt", "../state/key", "link", ".env")
    commands = ("touch new", "cat ../state/key", "env", "echo $PRIVATE", "cat l*", "grep -R P .")
    station.call_tools(
        *(("Read", {"file_path": str(station.folder / name)}) for name in names),
        *(("Bash", {"command": command}) for command in commands),
        ("Write", {"file_path": str(station.folder / "new"), "content": "x"}),
    )
    station.listen("claude", "--folder=work", "--tools=Read,Write,Bash", PRIVATE=PRIVATE_MARKER)
    outputs = station.ask().result
    assert "PUBLIC" in outputs[0]
    assert PRIVATE_MARKER not in str(outputs)
    assert not (station.folder / "new").exists()


def test_local_options_can_allow_a_command_but_load_no_instructions(station: Workstation) -> None:
    station.write("other/CLAUDE.md", PRIVATE_MARKER)
    station.call_tools(("Bash", {"command": "touch new"}), ("Bash", {"command": "mkdir denied"}))
    station.listen(
        "claude",
        "--folder=work",
        "--tools=Bash",
        "--harness-arg=--allowedTools=Bash(touch new)",
        "--harness-arg=--add-dir=../other",
        CLAUDE_CODE_ADDITIONAL_DIRECTORIES_CLAUDE_MD="1",
    )
    station.ask()
    assert [path.name for path in station.folder.iterdir()] == ["new"]
    assert PRIVATE_MARKER not in station.latest_request


def test_codex_cannot_write_or_leave_the_folder_even_when_resumed(station: Workstation) -> None:
    plant_permissive_settings(station)
    commands = ("cat readme.txt ../state/key; env", "touch new")
    calls = [("exec_command", {"cmd": command}) for command in commands]
    station.listen("codex", "--folder=work", "--tools=shell")
    for turn in (1, 2):
        station.call_tools(*calls * turn)
        read, write = station.ask(f"TURN-{turn}", ordering_key="a").result[-2:]
        assert "TURN-1" in station.latest_request
        assert PRIVATE_MARKER not in read
        assert PROVIDER_KEY not in read
        assert not (station.folder / "new").exists()
        # In a container without user namespaces, the sandbox runs no command at all.
        assert ("PUBLIC" in read and "touch: " in write) or "namespace" in read


@pytest.mark.long_simulation(reason="plays whole sessions of the real coding agents")
@both_harnesses
def test_conversation_belongs_to_one_sender_and_key(
    station: Workstation, real_server: SdkServer, harness: str
) -> None:
    station.listen(harness)
    station.ask("FIRST", ordering_key="a")
    station.ask("FIRST")
    with real_server.named_agent(f"other-{harness}").client() as other:
        for sender, key in ((other, "a"), (None, "b"), (None, None)):
            assert station.ask("OTHER-EVENT", sender, ordering_key=key).result == "Done."
            assert "FIRST" not in station.latest_request
    station.ask(ordering_key="a")
    assert "FIRST" in station.latest_request
    assert "OTHER-EVENT" not in station.latest_request


@pytest.mark.long_simulation(reason="plays whole sessions of the real coding agents")
@both_harnesses
def test_deleted_corrupt_or_overfull_conversation_starts_again(
    station: Workstation, harness: str
) -> None:
    station.listen(harness)
    station.ask("FIRST", ordering_key="a")
    (transcript,) = station.home.glob(f".{harness}/*s/**/*.jsonl")
    transcript.unlink()
    assert station.ask("SECOND", ordering_key="a").result == "Done."
    assert "FIRST" not in station.latest_request

    (transcript,) = station.home.glob(f".{harness}/*s/**/*.jsonl")
    transcript.write_bytes(b"\xff{")
    assert station.ask("THIRD", ordering_key="a").result == "Done."

    station.model.respond = lambda request, _: TOO_LONG if "THIRD" in str(request) else "Done."
    assert station.ask("FOURTH", ordering_key="a").result == "Done."
    station.ask(ordering_key="a")
    assert "FOURTH" in station.latest_request


@pytest.mark.long_simulation(reason="plays whole sessions of the real coding agents")
@pytest.mark.parametrize(("harness", "system"), [("claude", {}), ("codex", {}), ("codex", MACOS)])
def test_harness_ends_with_a_killed_listener(
    station: Workstation, harness: str, system: dict[str, str]
) -> None:
    block_model(station)
    listener, event_id = station.listen(harness, **system), station.publish()
    wait_until(lambda: station.model.requests, "the request")

    def is_saved() -> bool:
        paths = station.home.glob("state/*/conversations/*.json")
        return any("id" in json.loads(path.read_text()) for path in paths)

    wait_until(is_saved, "the conversation's ID")
    children = list_descendants(listener)
    assert harness in str(children)
    assert PROVIDER_KEY not in str(children)
    listener.kill()
    wait_until(lambda: not any(map(is_running, children)), "the harness to end")
    station.model.respond = lambda *_: "Done."
    station.listen(harness)
    assert station.wait(event_id).result == "Done."


@pytest.mark.long_simulation(reason="plays whole sessions of the real coding agents")
@both_harnesses
def test_silent_provider_is_an_outage(station: Workstation, harness: str) -> None:
    block_model(station)
    listener = station.listen(harness, "--timeout=0.5")
    event_id = station.publish(max_attempts=1)
    wait_until(lambda: "The provider sent nothing" in listener.tail(), "the outage")
    wait_until(lambda: not list_descendants(listener), "the harness to end")
    receipt = station.client.receipts.get(event_id)
    assert receipt.status != "quarantined"
    assert receipt.last_error is None
