"""Run the `restante-agent outbox` commands."""

from __future__ import annotations

from pathlib import Path

from click.testing import CliRunner, Result

from restante_agent.cli.main import main
from tests.sdk.python.real_server import Account


def run_outbox(url: str, *words: str) -> Result:
    return CliRunner().invoke(main, ["outbox", *words], env={"RESTANTE_OUTBOX_DATABASE_URL": url})


def relay_until_empty(account: Account, url: str, folder: Path, *options: str) -> tuple[int, str]:
    """Run a relay process, and return its exit code and log."""
    words = ("outbox", "relay", "--until-empty", "--database-url", url, *options)
    process = account.start(*words, state=folder, log=folder / "relay.log")
    try:
        return process.popen.wait(120), process.tail()
    finally:
        process.kill_group()
