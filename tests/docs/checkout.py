"""Follow a documentation page as a reader would: in a checkout where `make serve` is running."""

from __future__ import annotations

import json
import os
import re
import shlex
import shutil
import signal
import subprocess
import sys
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from pathlib import Path
from urllib.parse import urlsplit

from restante_server.cli.demo import FIRST_EVENT
from tests.docs.pages import Block
from tests.docs.transcripts import SERVED_AT, assert_alike, pattern
from tests.support.paths import ROOT
from tests.support.ports import free_port, is_listening
from tests.support.processes import Process
from tests.support.serving import RestanteProcess, copy_sqlite_template, environment
from tests.support.waiting import wait_until

WAIT_FOR_RECEIVER = (
    "curl -so /dev/null --retry 60 --retry-delay 1 --retry-connrefused 127.0.0.1:8001"
)


@dataclass(frozen=True, slots=True)
class Checkout:
    """A folder that stands in for a clone, and the URL of its demo server."""

    folder: Path
    url: str
    environment: Mapping[str, str]

    @property
    def port(self) -> int:
        return urlsplit(self.url).port or 0

    def run(self, script: str) -> None:
        """Run shell commands in the folder, with the virtual environment activated."""
        command = ["bash", "-ec", f"source .venv/bin/activate\n{script}"]
        subprocess.run(command, cwd=self.folder, env=self.environment, check=True)


@contextmanager
def serve_demo(folder: Path, extra_settings: Mapping[str, str] | None = None) -> Iterator[Checkout]:
    """Make `folder` look like a clone, and start the command of the `make serve` recipe."""
    checkout = _create_checkout(folder, extra_settings or {})
    recipe = re.search(r"@exec \$\(BIN\)/restante (serve .*)", (ROOT / "Makefile").read_text())
    assert recipe is not None
    words = recipe[1].replace("$(PORT)", str(checkout.port)).split()
    server = RestanteProcess(words, log=folder / "serve.log", env=checkout.environment)
    try:
        wait_until(
            lambda: f"{checkout.url}/sign-in/" in server.tail(80), "the demo server to start"
        )
        yield checkout
    finally:
        server.kill_group()


@contextmanager
def serve_production(folder: Path) -> Iterator[Checkout]:
    """Start a server from `restante init`, whose default clients have the demo's names and event."""
    checkout = _create_checkout(folder, {})
    checkout.run("""
        restante init --email admin@example.com
        restante agent create --name demo-agent > instance/demo-agent.env
        restante service create --name demo-producer > instance/demo-producer.env
    """)
    words = ["serve", "--port", str(checkout.port)]
    server = RestanteProcess(words, log=folder / "serve.log", env=checkout.environment)
    try:
        wait_until(lambda: is_listening(checkout.port), "the server to start")
        checkout.run(f"""
            source instance/demo-producer.env
            restante-agent publish --to demo-agent --type greeting --title Welcome '{FIRST_EVENT.decode()}'
        """)
        yield checkout
    finally:
        server.kill_group()


def _create_checkout(folder: Path, extra_settings: Mapping[str, str]) -> Checkout:
    (folder / "sdk").symlink_to(ROOT / "sdk")
    (folder / ".venv").symlink_to(Path(sys.executable).parents[1])
    shutil.copytree(ROOT / "examples", folder / "examples")
    url = f"http://127.0.0.1:{free_port()}"
    settings = {
        "RESTANTE_INSTANCE": str(folder / "instance"),
        "RESTANTE_PUBLIC_URL": url,
        "RESTANTE_STATE_DIR": str(folder / "state"),
        "PYTHONUNBUFFERED": "1",  # Output to a terminal appears line by line too.
        **extra_settings,
    }
    variables = environment(f"sqlite:///{folder / 'instance' / 'restante.db'}", settings)
    copy_sqlite_template(variables["RESTANTE_DATABASE_URL"])
    return Checkout(folder, url, variables)


def follow(checkout: Checkout, page_blocks: Sequence[Block]) -> None:
    """Save a page's files, run its commands in one shell, and check the documented output.

    The next step starts as soon as a `background` command has started. Its output is checked last.
    """
    outputs = checkout.folder / "outputs"
    outputs.mkdir(exist_ok=True)
    script = "\n".join(
        _to_script(block, outputs / str(number))
        for number, block in enumerate(page_blocks)
        if not block.is_exempt and not block.is_output
    )
    script = re.sub(r"(?<=[ :/])8001\b", str(checkout.port + 1), script)
    script = script.replace(SERVED_AT, checkout.url)
    shell = Process(
        ["bash", "-e", "-c", script],
        log=outputs / "shell",
        env=checkout.environment,
        cwd=checkout.folder,
    )
    try:
        assert shell.popen.wait(240) == 0, _read_all(outputs)
        for number, expected in enumerate(page_blocks[1:]):
            if expected.is_output and not page_blocks[number].is_exempt:
                text = expected.text.replace(SERVED_AT, checkout.url)
                _check(page_blocks[number], expected.language, text, outputs / str(number))
    finally:
        with suppress(ProcessLookupError):
            os.killpg(shell.pid, signal.SIGKILL)


def _to_script(block: Block, output: Path) -> str:
    if not block.is_command:
        return f"printf '%s\\n' {shlex.quote(block.text)} > {shlex.quote(block.options['file'])}"
    if "background" in block.options:
        wait = WAIT_FOR_RECEIVER if "--port 8001" in block.text else ""
        return f"(\n{block.text}\n) > {output} 2>&1 &\n{wait}"
    return f"{{\n{block.text}\n}} > {output} 2> {output}.stderr"


def _check(command: Block, language: str, expected: str, output: Path) -> None:
    if language == "json":
        assert_alike(json.loads(expected), json.loads(output.read_text()), command.text)
        return

    def read_stderr() -> str:
        return "".join(file.read_text() for file in output.parent.glob(f"{output.name}.stderr"))

    def matches() -> bool:
        return re.search(pattern(expected), output.read_text() + read_stderr()) is not None

    if "background" in command.options:
        with suppress(AssertionError):
            wait_until(matches, "the documented output", timeout_seconds=60)
    assert matches(), f"Expected:\n{expected}\n\n{_read_all(output.parent)}"


def _read_all(outputs: Path) -> str:
    files = sorted(outputs.iterdir(), key=lambda file: file.name.partition(".")[0].zfill(5))
    return "\n".join(
        f"Block {file.name}:\n{file.read_text()}" for file in files if file.stat().st_size
    )
