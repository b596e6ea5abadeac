"""The JavaScript reference and the TypeScript declarations match the package."""

from __future__ import annotations

import json
import re
import shutil
from pathlib import Path
from typing import Any

import pytest

from tests.docs.pages import blocks
from tests.sdk.js.node_tests import HERE, LIST_MEMBERS, PACKAGE, run_program, with_package
from tests.support.paths import ROOT
from tests.support.programs.generated_clients import install
from tests.support.programs.unavailable import skip_if_unavailable

pytestmark = pytest.mark.slow

JAVASCRIPT_PAGE = ROOT / "docs/reference/javascript-sdk.md"


@pytest.fixture(scope="module")
def package(tmp_path_factory: pytest.TempPathFactory) -> Any:
    """Return the output of `inspect_types.mjs`."""
    modules = skip_if_unavailable(install.install_typescript_generator)
    folder = with_package(tmp_path_factory.mktemp("types"))
    (folder / "node_modules/typescript").symlink_to(modules / "typescript")
    shutil.copy(HERE / "usage.mts", folder)
    done = run_program(folder, LIST_MEMBERS + (HERE / "inspect_types.mjs").read_text(), {})
    assert done.returncode == 0, done.stderr
    return json.loads(done.stdout)


def test_typescript_accepts_usual_calls_and_rejects_misspelled_options(package: Any) -> None:
    assert not package["errors"], package["errors"]


def test_declarations_match_the_code(package: Any) -> None:
    for module in package["modules"].values():
        assert module["values"] == module["runtime"]
    assert set(package["declaredMembers"]) == set(package["members"])


def test_package_exports_at_most_45_documented_names(package: Any) -> None:
    assert len(package["modules"]["restante-agent"]["names"]) <= 45
    for name in ("restante-agent", "restante-agent/errors", "restante-agent/callbacks"):
        assert package["modules"][name]["undocumented"] == []


def test_reference_lists_exactly_the_public_names(package: Any) -> None:
    listed: dict[str, set[str]] = {}
    rows = re.findall(r"\n\| `(restante-agent[/\w]*)`[^|]*(.*)", JAVASCRIPT_PAGE.read_text())
    for module, cell in rows:
        listed.setdefault(module, set()).update(re.findall(r"`(\w+)`", cell))
    assert listed == {name: set(module["names"]) for name, module in package["modules"].items()}


def test_reference_lists_exactly_the_client_methods(package: Any) -> None:
    section = JAVASCRIPT_PAGE.read_text().partition("\n## Client")[2].partition("\n## ")[0]
    calls = set(re.findall(r"`([\w.]+)\(", section))
    functions = set(package["modules"]["restante-agent"]["names"])
    assert calls - functions == set(package["members"]) - {"agentId", "serverVersion"}


def test_browser_example_creates_an_agent(tmp_path: Path) -> None:
    (page,) = [block.text for block in blocks(JAVASCRIPT_PAGE) if block.language == "html"]
    (script,) = re.findall(r'<script type="module">\n(.*?)</script>', page, re.DOTALL)
    script = script.replace("/restante-agent/", f"{PACKAGE.as_uri()}/").replace(".run()", "")
    done = run_program(with_package(tmp_path), script, {})
    assert done.returncode == 0, done.stderr
