"""The two wheels, and an environment in which they are installed."""

from __future__ import annotations

import subprocess
import sysconfig
from pathlib import Path

import pytest

from tests.end_to_end.packaging.environments import (
    build,
    create_environment,
    find_distributions,
    pip_command,
)
from tests.support.paths import ROOT


@pytest.fixture(scope="session")
def wheels(pytestconfig: pytest.Config, tmp_path_factory: pytest.TempPathFactory) -> list[str]:
    """Return the paths of the server's wheel and the Python SDK's wheel, in this order."""
    if folder := pytestconfig.getoption("--artifacts"):
        return find_distributions(folder.resolve(), ".whl")
    return [
        str(build(project, "wheel", tmp_path_factory.mktemp("dist")))
        for project in (ROOT, ROOT / "sdk" / "python")
    ]


@pytest.fixture(scope="session")
def installed(tmp_path_factory: pytest.TempPathFactory, wheels: list[str]) -> Path:
    """Return the bin directory of a new environment with both wheels.

    A .pth file lends it this environment's dependencies. The checkout stays out of reach, because
    Python does not read the .pth files in a folder that another one added.
    """
    folder = tmp_path_factory.mktemp("wheels") / "env"
    python = create_environment(folder)
    install = pip_command(python, "install", "--no-compile", "--no-deps", "--no-index", *wheels)
    subprocess.run(install, check=True, timeout=120)
    site_packages = Path(sysconfig.get_path("purelib", vars={"base": str(folder)}))
    (site_packages / "dependencies.pth").write_text(sysconfig.get_path("purelib") + "\n")
    return python.parent
