"""Helpers that run JavaScript tests and programs against the package."""

from __future__ import annotations

import json
import re
import subprocess
from collections.abc import Mapping
from pathlib import Path
from typing import Any

from tests.sdk.python.real_server import Account
from tests.support.paths import ROOT
from tests.support.programs import ai_sdk, conda
from tests.support.programs.npm import node
from tests.support.programs.sentry import install_sentry_for_node
from tests.support.programs.unavailable import skip_if_unavailable
from tests.support.serving import inherit_environment

HERE = Path(__file__).parent
CASES = HERE / "cases"
PACKAGE = ROOT / "sdk" / "js"
OLDEST_NODE, NEWEST_NODE = NODE_VERSIONS = ("node-oldest", "node-newest")
"""The ends of the supported range of Node.js, as keys of `conda.PACKAGES`."""
LIST_MEMBERS = """
import { Client } from "restante-agent";
const client = new Client({ baseUrl: "http://localhost", clientId: "agt_1", clientSecret: "secret" });
const members = [...Object.keys(client), ...Object.getOwnPropertyNames(Client.prototype)]
  .filter((name) => !["constructor", "core"].includes(name))
  .flatMap((name) => client[name]?.constructor === Object
    ? Object.keys(client[name]).map((verb) => `${name}.${verb}`)
    : name);
"""
"""JavaScript that sets `members` to the client's public names, such as `rooms.post`."""


def install_node(version: str) -> Path:
    """Return the program for one of `NODE_VERSIONS`, or skip the test."""
    return skip_if_unavailable(lambda: conda.install(version)) / "node"


def with_package(folder: Path) -> Path:
    """Link `restante-agent` into `folder/node_modules`, and return the folder."""
    (folder / "node_modules").mkdir(parents=True)
    (folder / "node_modules" / "restante-agent").symlink_to(PACKAGE)
    return folder


def with_package_and_sentry(folder: Path) -> Path:
    """Link `restante-agent` and `@sentry/node` into `folder/node_modules`, and return the folder."""
    installed = skip_if_unavailable(install_sentry_for_node) / "node_modules" / "@sentry"
    (with_package(folder) / "node_modules" / "@sentry").symlink_to(installed)
    return folder


def with_package_and_ai_sdk(folder: Path) -> Path:
    """Link `restante-agent` and Vercel's AI SDK into `folder/node_modules`, and return the folder."""
    installed, modules = skip_if_unavailable(ai_sdk.install), with_package(folder) / "node_modules"
    for name in ("ai", "@ai-sdk", "zod"):
        (modules / name).symlink_to(installed / name)
    return folder


def package_url(folder: Path) -> str:
    """Return the URL from which programs in the folder load the package's files."""
    return f"file://{folder}/node_modules/restante-agent/"


def run_cases(folder: Path, *names: str, version: str, env: Mapping[str, str]) -> None:
    """Run files from `cases` with `node --test`. They must pass without a warning from Node."""
    program = install_node(version)
    for path in CASES.iterdir():
        (folder / path.name).symlink_to(path)
    done = subprocess.run(
        # Preserve symlinks, so that Node finds the package next to the links.
        [program, "--preserve-symlinks", "--preserve-symlinks-main", "--test", *names],
        cwd=folder,
        env=environment({"PACKAGE_URL": package_url(folder), **env}),
        capture_output=True,
        text=True,
        timeout=240,
        check=False,
    )
    assert done.returncode == 0, f"{done.stdout}\n{done.stderr}"
    # Node 18 calls Ed25519 experimental. Only the option `jwks` uses it.
    warnings = re.findall(
        r"\(node:\d+\) (?!ExperimentalWarning: The Ed25519).*", done.stdout + done.stderr
    )
    assert not warnings, warnings


def environment(extra: Mapping[str, str]) -> dict[str, str]:
    """Return this process's environment without its RESTANTE_ variables, plus `extra`."""
    return {**inherit_environment(), **extra}


def run_program(
    folder: Path, text: str, env: Mapping[str, str]
) -> subprocess.CompletedProcess[str]:
    """Run JavaScript source that imports the package."""
    path = folder / "program.mjs"
    path.write_text(text)
    return subprocess.run(
        [skip_if_unavailable(node), path],
        cwd=folder,
        env=environment(env),
        capture_output=True,
        text=True,
        timeout=60,
        check=False,
    )


def package_version() -> str:
    """Return the version in package.json."""
    manifest = json.loads((PACKAGE / "package.json").read_text())
    return str(manifest["version"])


def run_node(account: Account, folder: Path, program: str) -> Any:
    imports = 'import { Ack, Agent, Client, Release, Turn } from "restante-agent";\n'
    done = run_program(with_package(folder), imports + program, account.environment(folder))
    assert done.returncode == 0, done.stderr
    return json.loads(done.stdout or "null")
