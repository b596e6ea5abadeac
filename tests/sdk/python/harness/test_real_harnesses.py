"""Idle sessions of the real Claude Code and Codex, with the settings that `connect` wrote."""

from __future__ import annotations

import subprocess
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path

import pytest

from restante_agent import Publication
from restante_agent.runner.interactive.configurations import HOOK_TIMEOUT_SECONDS, RENEW_SECONDS
from restante_agent.runner.interactive.wake import RENEWAL_MESSAGE
from tests.sdk.python.logins import get_state_dir, log_in_home
from tests.sdk.python.real_server import PROJECT, Account, SdkServer
from tests.support.programs.mcp_clients import interactive, launch
from tests.support.programs.unavailable import skip_if_unavailable
from tests.support.scripted_model import END_TURN, Script, scripted_model
from tests.support.waiting import PATIENCE_SECONDS, wait_until

pytestmark = [
    pytest.mark.long_simulation(reason="plays whole sessions of the real coding agents"),
    pytest.mark.timeout(180, func_only=True),
    pytest.mark.skipif(not Path("/proc/self").exists(), reason="These tests need Linux's /proc."),
]

MARKER = "SENDER-TEXT"


@dataclass
class HarnessHome:
    home: Path
    agent: Account

    def run(self, *argv: str, model_url: str = "") -> None:
        environment = interactive.build_environment(self.home, model_url)
        subprocess.run(
            argv,
            env=environment,
            cwd=self.home,
            stdin=subprocess.DEVNULL,
            timeout=2 * PATIENCE_SECONDS,
            check=True,
        )

    def publish(self, count: int) -> None:
        note = Publication(
            recipients=[self.agent.client_id], project=PROJECT, payload={"type": MARKER}
        )
        with self.agent.client() as client:
            client.publish_many([note] * count)

    def read_owner(self) -> bytes:
        """Return the ID of the newest `wake`."""
        return b"".join(path.read_bytes() for path in get_state_dir(self.home).glob("*/wake.owner"))

    def find_processes(self) -> list[str]:
        """Return the command lines of this agent's `wake` processes."""
        lines = []
        for path in Path("/proc").glob("[0-9]*/cmdline"):
            with suppress(OSError):
                lines.append(path.read_text(errors="replace").replace("\0", " "))
        return [line for line in lines if " wake " in line and self.agent.client_id in line]


@pytest.fixture
def laptop(real_server: SdkServer, tmp_path: Path) -> HarnessHome:
    skip_if_unavailable(launch.install_coding_agents)
    agent = real_server.agent()
    interactive.prepare_home(tmp_path, tmp_path)
    log_in_home(real_server, tmp_path, agent.client_id)
    return HarnessHome(tmp_path, agent)


@pytest.mark.parametrize("harness", ["claude", "codex"])
def test_each_burst_causes_one_turn_and_the_hook_ends_with_the_harness(
    laptop: HarnessHome, harness: str
) -> None:
    laptop.run("restante-agent", "connect", harness, "--write")

    def script() -> Script:
        if harness == "codex":  # Its first prompt.
            yield END_TURN
        for _ in range(2):
            with laptop.agent.client() as client:
                for event in client.claim(limit=50).events:
                    client.ack(event.event_id, event.claim_generation)
            assert "nothing to claim" in (yield "claim", {})
            yield END_TURN
        raise AssertionError("The harness was woken without an event.")

    start = interactive.claude_code if harness == "claude" else interactive.codex
    with scripted_model(script()) as model, start(laptop.home, laptop.home, model.url):
        owner = wait_until(laptop.read_owner, "the hook")
        for count in (50, 1):
            laptop.publish(count)
            wait_until(lambda: laptop.read_owner() != owner, "the hook after the turn")  # noqa: B023 - called at once
            owner = laptop.read_owner()
        conversation = interactive.read_conversation(model)
        assert conversation.count("Your Restante inbox has ") == 2
        assert "has 50 claimable events" in conversation
        assert MARKER not in conversation
        assert model.turns_ended == (2 if harness == "claude" else 3)

        # A non-interactive run neither waits for the hook nor takes it from the session.
        with scripted_model(call for call in ()) as other:
            url = f'model_providers.scripted.base_url="{other.url}/v1"'
            argv = ["-p"] if harness == "claude" else ["exec", "--skip-git-repo-check", "-c", url]
            laptop.run(harness, *argv, "Hello.", model_url=other.url)
        assert other.finished
        assert laptop.read_owner() == owner
        assert laptop.find_processes()
    wait_until(lambda: not laptop.find_processes(), "the hook to end")


def test_claude_code_renews_its_hook_before_the_timeout(laptop: HarnessHome) -> None:
    laptop.run("restante-agent", "connect", "claude", "--write")
    settings = laptop.home / ".claude/settings.json"
    assert RENEW_SECONDS < HOOK_TIMEOUT_SECONDS < 2**31 / 1000
    settings.write_text(settings.read_text().replace(str(RENEW_SECONDS), "1"))

    def script() -> Script:
        while True:
            yield END_TURN

    with (
        scripted_model(script()) as model,
        interactive.claude_code(laptop.home, laptop.home, model.url),
    ):
        wait_until(lambda: model.turns_ended >= 2, "two renewals", timeout_seconds=90)
        assert interactive.read_conversation(model).count(RENEWAL_MESSAGE) >= 2
