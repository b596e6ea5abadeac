"""Start `restante maintain`, which runs the maintenance jobs in a separate process."""

from __future__ import annotations

import os
from collections.abc import Mapping

from restante_server.config import Settings
from restante_server.logs import configure_logging
from restante_server.run_dir import metrics_folder, run_folder
from restante_server.startup import check_environment


def run_maintenance(settings: Settings, *, once: bool) -> Mapping[str, Mapping[str, int]]:
    """Run maintenance until a signal arrives. With `once`, run one pass and return counts by job."""
    folder = run_folder(settings.database_url)
    configure_logging(settings.log_format)
    check_environment()
    # The web processes on this host serve this process's metrics. prometheus_client reads the
    # variable on import, so it must be set first.
    os.environ["PROMETHEUS_MULTIPROC_DIR"] = str(metrics_folder(folder))
    from restante_server.jobs.runtime import maintain  # noqa: PLC0415 - See the comment above.

    return maintain(settings, folder, once=once)
