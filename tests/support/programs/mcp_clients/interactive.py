"""Interactive sessions of Claude Code and Codex against a scripted model."""

from __future__ import annotations

import json
import os
import re
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path
from typing import TypeVar

from tests.support.processes import Process
from tests.support.programs.mcp_clients import launch
from tests.support.scripted_model import ScriptedModel
from tests.support.terminal import Terminal
from tests.support.waiting import wait_until

ProcessT = TypeVar("ProcessT", bound=Process)
CODEX_PROMPT = "Check your Restante inbox."


def prepare_home(home: Path, *folders: Path) -> None:
    """Write the settings of a user who has set up both harnesses and trusts these folders."""
    trusted = {str(folder): {"hasTrustDialogAccepted": True} for folder in folders}
    settings = {"hasCompletedOnboarding": True, "projects": trusted}
    (home / ".claude.json").write_text(json.dumps(settings))
    (home / ".codex").mkdir()
    (home / ".codex/config.toml").write_text(
        launch.CODEX_CONFIG.format(url="http://127.0.0.1:9")
        + "features.daemon_auto_start = false\n"
        + "".join(f'[projects."{folder}"]\ntrust_level = "trusted"\n' for folder in folders)
    )


def build_environment(home: Path, model_url: str = "") -> dict[str, str]:
    """Return a clean environment with `restante-agent` and both harnesses. Raises Unavailable."""
    programs = (Path(launch.SERVER), launch.install_claude_code(), launch.install_codex())
    path = os.pathsep.join([*(str(program.parent) for program in programs), os.environ["PATH"]])
    variables = launch.claude_code_variables(model_url)
    return launch.Session(home, model_url, {}).environment(**variables, PATH=path)


def read_conversation(model: ScriptedModel) -> str:
    """Return the latest request of the conversation as JSON. A request for a title has no tools."""
    return json.dumps([request for request in model.requests if request.get("tools")][-1])


@contextmanager
def claude_code(home: Path, folder: Path, model_url: str) -> Iterator[Terminal]:
    """Run Claude Code without a prompt. It is killed when the block ends."""
    environment = build_environment(home, model_url)
    with _killing(Terminal(["claude"], log=home / "claude.log", env=environment, cwd=folder)) as ui:
        yield ui


@contextmanager
def codex(home: Path, folder: Path, model_url: str) -> Iterator[Terminal]:
    """Run Codex with its first prompt, and trust a new hook. It is killed when the block ends."""
    config, environment = home / ".codex/config.toml", build_environment(home)
    is_trusted = "trusted_hash" in config.read_text()
    config.write_text(re.sub(r'(?<=base_url = ")[^"]+', f"{model_url}/v1", config.read_text()))
    socket = home / ".codex/app-server-control/app-server-control.sock"
    socket.unlink(missing_ok=True)
    with ExitStack() as stack:
        # Codex would start this background server itself, from a 400 MB copy of its package.
        argv = ["codex", "app-server", "--listen", "unix://"]
        server = Process(argv, log=home / "codex-server.log", env=environment, cwd=folder)
        stack.enter_context(_killing(server))
        wait_until(socket.exists, "the background server of Codex")
        ui = Terminal(["codex", CODEX_PROMPT], log=home / "codex.log", env=environment, cwd=folder)
        stack.enter_context(_killing(ui))
        if not is_trusted:
            _trust_hook(ui)
        yield ui


def _trust_hook(ui: Terminal) -> None:
    def select() -> bool:
        ui.type("2")  # Codex discards keys for a moment after it draws the dialog.
        return ui.has_shown("\N{SINGLE RIGHT-POINTING ANGLE QUOTATION MARK} 2. Trust all")

    wait_until(lambda: ui.has_shown("Trust all and continue"), "the review of the hook")
    wait_until(select, "the selection")
    ui.type("\r")


@contextmanager
def _killing(process: ProcessT) -> Iterator[ProcessT]:
    try:
        yield process
    except AssertionError as error:
        error.add_note(f"{process.log.name} ends with:\n{process.tail()}")
        raise
    finally:
        process.kill_group()
