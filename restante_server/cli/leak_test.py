"""The `restante leak-test` command."""

from __future__ import annotations

import sys
from secrets import randbits

import click

from restante_server.app_root import MIGRATIONS
from restante_server.cli.base import command
from restante_server.cli.output import print_notice, print_result
from restante_server.cli.progress import Progress
from restante_server.cli.transactions import check_url_option, open_engine_on
from restante_server.leak_test.child import silence_retry_logs
from restante_server.leak_test.run import run_leak_test


@command("leak-test", examples=["restante leak-test --database-url sqlite:////tmp/leak-test.db"])
@click.option(
    "--database-url",
    required=True,
    metavar="URL",
    help="The URL of a disposable database. The test writes to it.",
)
@click.option(
    "--seed",
    type=click.IntRange(0, 2**32 - 1),
    help="The random seed. Pass the seed of an earlier run to repeat that run.",
)
def leak_test(*, database_url: str, seed: int | None) -> None:
    """Test that this installation does not lose events.

    The test checks the delivery guarantees on a disposable database, and kills publishers and
    consumers while they work. It exits with status 1 if a check fails.
    """
    silence_retry_logs()
    seed = randbits(32) if seed is None else seed
    print_notice(f"seed {seed}")
    url = check_url_option("--database-url", database_url)
    with open_engine_on(url) as engine, Progress("Running the leak test"):
        report = run_leak_test(engine, MIGRATIONS, seed=seed)
    lines = [f"{'ok  ' if c.ok else 'LEAK'} {c.name}: {c.detail}" for c in report.checks]
    print_result(report.to_dict(), *lines)
    sys.exit(0 if report.ok else 1)
