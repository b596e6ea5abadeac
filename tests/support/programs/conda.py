"""Install programs from conda-forge into the test cache, with micromamba."""

from __future__ import annotations

import hashlib
import os
import shutil
from pathlib import Path

from tests.support.programs.debian import cache, download_lock
from tests.support.programs.unavailable import Unavailable, run

PACKAGES = {
    "actionlint": "actionlint==1.7.12 shellcheck==0.11.0",
    "gitea": "gitea==1.25.5",
    "go": "go-nocgo==1.26.3",
    "kube-apiserver": "kubernetes-server==1.34.3 kubernetes-client==1.34.3 etcd==3.4.16",
    "llama-server": "llama.cpp=9222=cpu*",
    "mysql-8.0": "mysql-server==8.0.33",
    "mysql-8.4": "mysql-server==8.4.2",
    "mysql-9": "mysql-server==9.6.0",
    "node-newest": "nodejs==26.10.0",
    "node-oldest": "nodejs==18.20.5",
    "ntfy": "ntfy==2.21.0",
    "postgresql": "postgresql==17.10",
    "traefik": "traefik==3.7.1",
}
"""The pinned packages of each tool. Every tool has its own environment."""


def install(tool: str) -> Path:
    """Install a key of `PACKAGES` with `install_packages`."""
    return install_packages(tool, PACKAGES[tool])


def install_packages(tool: str, packages: str) -> Path:
    """Install a tool's packages unless they are cached, and return their `bin` folder.

    Raises Unavailable if micromamba is missing or the installation fails.
    """
    root = cache() / "conda"
    prefix = root / f"{tool}-{hashlib.sha256(packages.encode()).hexdigest()[:8]}"
    complete = prefix / "complete"
    if complete.exists():
        return prefix / "bin"
    if not shutil.which("micromamba"):
        raise Unavailable(
            f"{tool} comes from conda-forge, but micromamba is not installed. "
            "Install it as https://mamba.readthedocs.io describes."
        )
    with download_lock("conda"):
        if not complete.exists():
            shutil.rmtree(prefix, ignore_errors=True)
            options = ["--yes", "--quiet", "--override-channels", "--channel", "conda-forge"]
            run(
                ["micromamba", "create", *options, "--prefix", prefix, *packages.split()],
                failing=f"installing {tool} with micromamba",
                env={**os.environ, "MAMBA_ROOT_PREFIX": str(root)},
            )
            complete.touch()
    return prefix / "bin"


def program(name: str) -> list[str]:
    """Return the command prefix for a program that is a key of `PACKAGES`. Raises Unavailable."""
    return [str(install(name) / name)]
