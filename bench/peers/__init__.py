"""Adapters for the queues that Restante is compared with.

Their libraries are not project dependencies. They are installed in a separate virtual environment,
and each adapter is imported only when it is needed.
"""

from __future__ import annotations

import shutil
import sys
import sysconfig
from collections.abc import Sequence
from contextlib import ExitStack, closing
from importlib.metadata import version
from pathlib import Path
from pkgutil import resolve_name

from bench.harness.scenario import Context
from bench.harness.servers import RestanteServer
from bench.peers.base import Peer, Workspace
from bench.peers.restante_http import RestantePeer
from tests.support.programs.debian import cache, download_lock
from tests.support.programs.unavailable import Unavailable, run

PEERS = {
    "nats": "bench.peers.jetstream:JetStream",
    "rabbitmq": "bench.peers.rabbitmq:RabbitMQ",
    "pgqueuer": "bench.peers.postgres:PGQueuer",
    "restate": "bench.peers.restate:Restate",
    "temporal": "bench.peers.temporal:Temporal",
    "dbos": "bench.peers.dbos:DBOSPeer",
}
REQUIREMENTS = Path(__file__).with_name("requirements.txt")


def start_systems(context: Context, stack: ExitStack) -> tuple[list[Peer], dict[str, str]]:
    """Start Restante on each database, and then the peers. The result is that of `start_peers`."""
    systems: list[Peer] = []
    for backend in context.backends:
        app = RestanteServer(backend, context.folder, require_signatures=True)
        systems.append(RestantePeer(stack.enter_context(closing(app))))
    peers, skipped = start_peers(context.peers, context.folder, stack)
    return systems + peers, skipped


def start_peers(
    names: Sequence[str], folder: Path, stack: ExitStack
) -> tuple[list[Peer], dict[str, str]]:
    """Start the named peers. Return those that started, and the reason for each that did not."""
    if not names:
        return [], {}
    try:
        install_libraries()
    except Unavailable as error:
        return [], dict.fromkeys(names, str(error))
    peers, skipped = [], {}
    for name in names:
        class_path = PEERS[name]
        try:
            peer = resolve_name(class_path)(Workspace(folder, stack))
            peer.settings += "".join(f", {lib} {version(lib)}" for lib in peer.libraries)
            peers.append(peer)
        except Exception as error:  # noqa: BLE001 - one failing peer must not end the run
            skipped[name] = " ".join(str(error).split()) or type(error).__name__
    return peers, skipped


def install_libraries() -> None:
    """Create or update the peers' environment, and make it importable."""
    folder = cache() / "peers"
    python, installed = folder / "bin" / "python", folder / "requirements.txt"
    with download_lock("peers"):
        if not installed.exists() or installed.read_text() != REQUIREMENTS.read_text():
            shutil.rmtree(folder, ignore_errors=True)
            run(
                [sys.executable, "-m", "venv", folder],
                failing="creating the virtual environment for the other queues",
            )
            pip = [python, "-m", "pip", "install", "--quiet", "--requirement", REQUIREMENTS]
            run(pip, failing="installing the client libraries of the other queues")
            shutil.copy(REQUIREMENTS, installed)  # Last, so an interrupted install is repeated.
    # Append, so that the project's own version of a shared library takes precedence.
    sys.path.append(sysconfig.get_path("purelib", "venv", {"base": str(folder)}))
