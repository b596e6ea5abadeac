"""Run a full-size acceptance scenario: `python -m tests.acceptance.full crash mariadb`."""

from __future__ import annotations

import argparse
import sys
import tempfile
from collections.abc import Callable
from contextlib import ExitStack
from pathlib import Path

from restante.storage.engine import make_engine
from restante.storage.transaction import Database
from testkit import postgres
from testkit.servers import start
from testkit.serving import RestanteCommand
from testkit.unavailable import Unavailable
from tests.acceptance import (
    fire_ledger,
    github_demo_checks,
    outbox_crash,
    webhook_fire,
    webhook_ledger,
)
from tests.acceptance.fire import FULL, burn
from tests.acceptance.github_bodies import BodiesUnavailable, bodies
from tests.acceptance.github_demo import deliver
from tests.acceptance.seeds import new_seed, say
from tests.acceptance.system import system


def crash(backend: str, *, seed: int, folder: Path) -> None:
    """Run 10,000 events through 8 publishers and 8 consumers while killing processes."""
    with system(backend, folder, seed=seed) as one:
        say(fire_ledger.audit(burn(one, FULL, seed=seed, say=say)))


def demo(backend: str, *, seed: int, folder: Path) -> None:
    """Post all of GitHub's example webhooks to a source whose agents are offline."""
    texts = bodies()
    with system(backend, folder, seed=seed) as one:
        say(github_demo_checks.audit(deliver(one, texts, seed=seed, say=say)))


def webhooks(backend: str, *, seed: int, folder: Path) -> None:
    """Deliver 5,000 events while killing relays, receivers and the database."""
    server = start(backend, folder / backend)
    try:
        url = server.create_database("restante")
        RestanteCommand(url).upgrade()
        database = Database(make_engine(url))

        def kill_database() -> str:
            server.kill()
            server.launch()
            return backend

        one = webhook_fire.WebhookFire(database, url, folder, webhook_fire.FULL, seed)
        others = {"database": kill_database}
        webhook_fire.burn(one, say=say, limit_seconds=webhook_fire.LIMIT_SECONDS, others=others)
        say(webhook_ledger.audit(one))
    finally:
        server.kill()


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
    "crash": crash,
    "demo": demo,
    "outbox": outbox,
    "webhooks": webhooks,
}


def run(name: str, backend: str) -> None:
    """Run one scenario in a temporary directory. May raise Unavailable."""
    say(f"Running the {name} scenario on {backend}.")
    with tempfile.TemporaryDirectory(prefix=f"restante-{name}-") as folder:
        ACCEPTANCES[name](backend, seed=new_seed(), folder=Path(folder))


def main() -> None:
    parser = argparse.ArgumentParser(prog="python -m tests.acceptance.full", description=__doc__)
    parser.add_argument(
        "name",
        choices=sorted(ACCEPTANCES),
        help=(
            "crash: publish and settle 10,000 events. "
            "demo: post signed GitHub webhooks for offline agents. "
            "outbox: relay 10,000 transactions from an outbox table. "
            "webhooks: deliver 5,000 events to webhooks. "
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
            if args.backend or args.name != "demo" or isinstance(error, BodiesUnavailable):
                raise
            say(f"Using SQLite, because MariaDB is unavailable. {error}")
            run(args.name, "sqlite")
    except Unavailable as error:
        sys.exit(f"Cannot run the {args.name} scenario. {error}")


if __name__ == "__main__":
    main()
