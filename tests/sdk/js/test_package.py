"""The npm package: its contents, imports, version, types and signal handling."""

from __future__ import annotations

import graphlib
import json
import re
import shutil
import subprocess
import tarfile
import time
import tomllib
from pathlib import Path

import pytest

from tests.sdk.js.node_tests import OLDEST_NODE, PACKAGE, package_version, run_program, with_package
from tests.sdk.python.fake_inbox import FakeInbox
from tests.sdk.python.fake_responses import AGENT, SECRET
from tests.sdk.python.fake_server import served
from tests.support.paths import ROOT
from tests.support.programs import conda
from tests.support.programs.unavailable import Unavailable, skip_if_unavailable

pytestmark = pytest.mark.slow

SOURCES = sorted(path for path in PACKAGE.rglob("*") if path.name.endswith((".js", ".ts")))
PRINT_VERSION = """
import { Client, version } from "restante-agent";
import { Receiver } from "restante-agent/callbacks";
import { makeDelivery } from "restante-agent/testing";
if (!Client || !Receiver || !makeDelivery) throw new Error("An export is missing.");
console.log(version);
"""


SIGTERM_DURING_HANDLER = """
import { Agent, Client } from "restante-agent";
const agent = new Agent(new Client(), ({ signal }) => {
  process.kill(process.pid, "SIGTERM");
  return new Promise((_, reject) => signal.addEventListener("abort", () => reject(signal.reason)));
}, { drainSeconds: 0 });
console.log(JSON.stringify(await agent.run()));
"""


def npm() -> str:
    """Return the path of npm. Raises Unavailable if it is not installed."""
    found = shutil.which("npm")
    if found is None:
        raise Unavailable("npm is not installed.")
    return found


def settings(url: str, folder: Path) -> dict[str, str]:
    return {
        "RESTANTE_URL": url,
        "RESTANTE_CLIENT_ID": AGENT,
        "RESTANTE_CLIENT_SECRET": SECRET,
        "RESTANTE_STATE_DIR": str(folder / "state"),
    }


def test_package_version_matches_the_server() -> None:
    expected = tomllib.loads((ROOT / "pyproject.toml").read_text())["project"]["version"]
    assert package_version() == expected
    assert f'"{expected}"' in (PACKAGE / "lib" / "platform.js").read_text()


def test_oldest_supported_node_is_the_oldest_that_is_tested() -> None:
    supported = json.loads((PACKAGE / "package.json").read_text())["engines"]["node"]
    assert conda.PACKAGES[OLDEST_NODE].startswith(f"nodejs=={supported.removeprefix('>=')}.")


def imports(path: Path) -> list[str]:
    return re.findall(r'(?:from|^import) "([^"]+)";', path.read_text(), re.MULTILINE)


def test_browser_entry_points_import_only_files_of_the_package() -> None:
    visited, pending = (
        set(),
        [PACKAGE / name for name in ("index.js", "ai_sdk.js", "callbacks.js", "testing.js")],
    )
    while pending:
        path = pending.pop()
        visited.add(path)
        for name in imports(path):
            assert name.startswith(("./", "../")), f"{path.name} imports {name}"
            if (target := (path.parent / name).resolve()) not in visited:
                assert target.is_relative_to(PACKAGE), f"{path.name} imports {name}"
                pending.append(target)
    unused = set(PACKAGE.glob("lib/**/*.js")) - visited
    assert unused == set(PACKAGE.glob("lib/node_*.js"))


def test_modules_have_no_import_cycle() -> None:
    graph = {
        path: {(path.parent / name).resolve() for name in imports(path)}
        for path in PACKAGE.glob("lib/**/*.js")
    }
    assert PACKAGE / "lib/job/delivery.js" in graph[PACKAGE / "lib/agent.js"]
    graphlib.TopologicalSorter(graph).prepare()  # Raises CycleError, which lists the cycle.


def test_npm_package_contains_only_sources_and_installs(tmp_path: Path) -> None:
    argv = [
        skip_if_unavailable(npm),
        "pack",
        "--silent",
        "--offline",
        "--pack-destination",
        str(tmp_path),
    ]
    subprocess.run(argv, cwd=PACKAGE, check=True, capture_output=True, timeout=60)
    (packed,) = tmp_path.glob("*.tgz")
    with tarfile.open(packed) as archive:
        names = {name.removeprefix("package/") for name in archive.getnames()}
    sources = {path.relative_to(PACKAGE).as_posix() for path in SOURCES}
    assert names == sources | {"README.md", "LICENSE", "package.json"}
    quiet = ["--silent", "--offline", "--no-audit", "--no-fund"]
    (tmp_path / "package.json").write_text('{"type": "module"}')
    install = [argv[0], "install", *quiet, str(packed)]
    subprocess.run(install, cwd=tmp_path, check=True, capture_output=True, timeout=60)
    assert not (tmp_path / "node_modules" / "restante-agent").is_symlink()
    done = run_program(tmp_path, PRINT_VERSION, {})
    assert (done.returncode, done.stdout.strip()) == (0, package_version()), done.stderr
    manifest = json.loads((PACKAGE / "package.json").read_text())
    assert not manifest.keys() & {"dependencies", "devDependencies", "scripts"}


def test_sigterm_releases_unfinished_events(tmp_path: Path) -> None:
    folder, inbox = with_package(tmp_path), FakeInbox(time.monotonic)
    held = inbox.publish()
    with served(inbox) as server:
        env = settings(server.url, tmp_path)
        done = run_program(folder, SIGTERM_DURING_HANDLER, env)
    assert done.returncode == 0, done.stderr
    assert json.loads(done.stdout)["released"] == 1
    assert inbox.statuses() == {held: "pending"}
