"""Replace a page's `pip install` with the cached environment that has the locked frameworks."""

from __future__ import annotations

import os
import re
import shlex
import subprocess
from dataclasses import replace
from pathlib import Path

from tests.docs.pages import Block
from tests.sdk.python.fake_responses import AGENT, SECRET
from tests.support.paths import ROOT
from tests.support.programs.mcp_clients import launch
from tests.support.programs.unavailable import skip_if_unavailable
from tests.support.scripted_model import ScriptedModel


def use_cached_frameworks(block: Block, folder: Path) -> Block:
    """Return a `frameworks` block with its `venv` and `pip install` commands replaced.

    The virtual environment becomes a link to the cached one. The Python SDK and its
    `restante-agent` command come from this repository. Raises Unavailable.
    """
    python = launch.install_frameworks()
    command = folder / "bin" / "restante-agent"
    command.parent.mkdir(exist_ok=True)
    command.write_text(
        f"#!/bin/sh\nexport PYTHONPATH={shlex.quote(str(ROOT / 'sdk/python'))}\n"
        f"exec {shlex.quote(str(python))} -c "
        "'from restante_agent.cli.main import main; main()' \"$@\"\n"
    )
    command.chmod(0o755)

    def rewrite(line: str) -> str:
        match shlex.split(line, comments=True):
            case ["python" | "python3", "-m", "venv", name]:
                return shlex.join(["ln", "-s", str(python.parents[1]), name])
            case ["pip", "install", *requirements]:
                _assert_locked(requirements)
                path = shlex.quote(f"{command.parent}:{python.parent}")
                sdk = shlex.quote(str(ROOT / "sdk/python"))
                # `activate` restores the second variable when the page activates again.
                return f'export PYTHONPATH={sdk} PATH={path}:"$PATH"; _OLD_VIRTUAL_PATH="$PATH"'
        return line

    return replace(block, text="\n".join(map(rewrite, block.text.splitlines())))


def _assert_locked(requirements: list[str]) -> None:
    locked = (launch.HERE / "requirements.in").read_text().split()
    known = {"./sdk/python", *locked}
    known |= {re.sub(r"\[.*", "", requirement) for requirement in locked}
    assert set(requirements) <= known, f"Add {set(requirements) - known} to requirements.in."


def run_with_frameworks(module: str, folder: Path) -> list[str]:
    """Run a program of `tests/support/programs/mcp_clients` without a server, and return its output lines."""
    python = skip_if_unavailable(launch.install_frameworks)
    variables = {
        "PYTHONPATH": os.pathsep.join([str(ROOT / "sdk/python"), str(ROOT)]),
        "RESTANTE_URL": "http://127.0.0.1:9",
        "RESTANTE_CLIENT_ID": AGENT,
        "RESTANTE_CLIENT_SECRET": SECRET,
        "RESTANTE_STATE_DIR": str(folder / "state"),
    }
    command = [python, "-P", launch.HERE / f"{module}.py"]
    return subprocess.check_output(command, env=variables, cwd=folder, text=True).splitlines()


def openai_variables(model: ScriptedModel) -> dict[str, str]:
    return {
        "OPENAI_BASE_URL": f"{model.url}/v1",
        "OPENAI_AGENTS_DISABLE_TRACING": "1",
        "LC_OUTPUT_VERSION": "responses/v1",  # The scripted model has only the Responses API.
    }
