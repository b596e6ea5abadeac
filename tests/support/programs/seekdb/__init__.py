"""Install seekdb, the single-node edition of OceanBase, from its makers' Python package."""

from __future__ import annotations

import platform
from pathlib import Path

from tests.support.programs import debian
from tests.support.programs.pypi import install_environment
from tests.support.programs.unavailable import Unavailable, run

HERE = Path(__file__).parent
_IN_OWN_NETWORK = ["unshare", "--map-root-user", "--net", "sh", str(HERE / "isolate.sh")]


def server_command() -> list[str]:
    """Return the command prefix that starts seekdb without a network. Raises Unavailable."""
    if platform.system() != "Linux":
        raise Unavailable("The tests run seekdb in a network namespace, which needs Linux.")
    if not (debian.on_path("ip") and debian.on_path("socat")):
        debian.install("iproute2", "socat")
    run([*_IN_OWN_NETWORK, "true"], failing="creating a network namespace for seekdb")
    python = install_environment("seekdb", HERE / "requirements.lock")
    (program,) = python.parents[1].glob("lib/*/site-packages/pylibseekdb/seekdb")
    return [*_IN_OWN_NETWORK, str(program), "--nodaemon"]
