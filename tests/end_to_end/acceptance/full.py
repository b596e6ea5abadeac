"""Run a full-size acceptance scenario: `python -m tests.end_to_end.acceptance.full crashes mariadb`."""

from __future__ import annotations

import argparse
import sys
from collections.abc import Callable
from contextlib import ExitStack
from pathlib import Path

from tests.end_to_end.acceptance import (
    github_demo_checks,
    outbox_crash,
)
from tests.end_to_end.acceptance.github_bodies import BodiesUnavailable, bodies
from tests.end_to_end.acceptance.github_demo import deliver
from tests.end_to_end.acceptance.seeds import new_seed, say
from tests.end_to_end.acceptance.system import system
from tests.simulations.run_folder import run_folder
from tests.support.databases import postgres
from tests.support.programs.unavailable import Unavailable


def crashes(backend: str, *, seed: int, folder: Path) -> None:
    """Post all of GitHub's example webhooks to a source whose agents are offline."""
    texts = bodies()
    with system(backend, folder, seed=seed) as one:
        say(github_demo_checks.audit(deliver(one, texts, seed=seed, say=say)))


def outbox(backend: str, *, seed: int, folder: Path) -> None:
    """Relay 10,000 transactions from `backend`. For PostgreSQL, Restante itself uses MariaDB."""
    with ExitStack() as stack:
        is_postgres = backend == "postgresql"
        one = stack.enter_context(system("mariadb" if is_postgres else backend, folder, seed=seed))
        server = stack.enter_context(postgres.running(settings=())) if is_postgres else one.server
        assert server is not None
        url = server.create_database("application")
        say(outbox_crash.run_outbox_crash(one, url, outbox_crash.FULL, seed=seed, say=say))


ACCEPTANCES: dict[str, Callable[..., None]] = {
    "crashes": crashes,
    "outbox": outbox,
}


def run(name: str, backend: str) -> None:
    """Run one scenario in a temporary directory. May raise Unavailable."""
    say(f"Running the {name} scenario on {backend}.")
    with run_folder(name) as folder:
        ACCEPTANCES[name](backend, seed=new_seed(), folder=folder)


def main() -> None:
    parser = argparse.ArgumentParser(
        prog="python -m tests.end_to_end.acceptance.full", description=__doc__
    )
    parser.add_argument(
        "name",
        choices=sorted(ACCEPTANCES),
        help=(
            "crashes: post signed GitHub webhooks for offline agents. "
            "outbox: relay 10,000 transactions from an outbox table. "
            "Each scenario kills processes while it runs."
        ),
    )
    parser.add_argument(
        "backend",
        nargs="?",
        choices=["mariadb", "mysql", "postgresql", "sqlite"],
        help="database to test on (default: mariadb)",
    )
    args = parser.parse_args()
    if args.backend == ("sqlite" if args.name == "outbox" else "postgresql"):
        parser.error(f"The {args.name} scenario does not run on {args.backend}.")
    try:
        try:
            run(args.name, args.backend or "mariadb")
        except Unavailable as error:
            if args.backend or args.name != "crashes" or isinstance(error, BodiesUnavailable):
                raise
            say(f"Using SQLite, because MariaDB is unavailable. {error}")
            run(args.name, "sqlite")
    except Unavailable as error:
        sys.exit(f"Cannot run the {args.name} scenario. {error}")


if __name__ == "__main__":
    main()
