"""Start `restante maintain`, which runs the maintenance jobs in a separate process."""

from __future__ import annotations

import os

import click

from restante_server.cli.base import command
from restante_server.cli.output import print_result
from restante_server.cli.transactions import load_server_settings
from restante_server.config import load_settings
from restante_server.logs import configure_logging
from restante_server.run_dir import metrics_folder, run_folder
from restante_server.startup import check_environment


@command()
@click.option("--once", is_flag=True, help="Run each job once, print the counts and exit.")
def maintain(*, once: bool) -> None:
    """Run background maintenance in a separate process.

    Maintenance jobs end expired leases, archive old events and record metrics. `restante serve`
    already runs them unless RESTANTE_MAINTENANCE is off. It is safe to run several of these
    processes at once.
    """
    settings = load_settings()
    configure_logging(settings.log_format)
    settings = load_server_settings(settings)
    folder = run_folder(settings.database_url)
    check_environment()
    # The web processes on this host serve this process's metrics. prometheus_client reads the
    # variable on import, so it must be set first.
    os.environ["PROMETHEUS_MULTIPROC_DIR"] = str(metrics_folder(folder))
    from restante_server.jobs import runtime  # noqa: PLC0415 - See the comment above.
    from restante_server.serving.application import raise_file_limit  # noqa: PLC0415 - As above.

    raise_file_limit()  # Each open request to a callback needs a socket.
    counts = runtime.maintain(settings, folder, once=once)
    results = {name: dict(job_counts) for name, job_counts in counts.items()}
    lines = (
        f"{name}: {', '.join(f'{k} {v}' for k, v in c.items())}" for name, c in results.items()
    )
    print_result(results, "\n".join(lines) or "Maintenance stopped.")
