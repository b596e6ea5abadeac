"""Run a relay process with its clock ahead, so that a dead relay's leases expire at once.

Run `python -m tests.acceptance.webhook_relay SECONDS` with settings in the environment.
"""

from __future__ import annotations

import logging
import signal
import sys
from datetime import timedelta

from restante.context import EngineContext
from restante.storage.engine import make_engine
from restante.storage.transaction import Database
from restante_server.config import load_settings
from restante_server.engine_context import limits_from_settings
from restante_server.extensions import make_egress
from restante_server.jobs.base import Job, JobGroup
from restante_server.jobs.passes import run_inbox_timers
from restante_server.jobs.webhooks import WebhookJob, make_relay


def main() -> None:
    logging.basicConfig(level=logging.INFO, format="%(levelname)s %(name)s %(message)s")
    settings = load_settings()
    database = Database(
        make_engine(settings.database_url, slots=8),
        clock_offset=timedelta(seconds=float(sys.argv[1])),
        context=EngineContext(limits=limits_from_settings(settings)),
    )
    relay = make_relay(database, settings, make_egress(settings))
    JobGroup([Job(database, "timers", 1.0, run_inbox_timers), WebhookJob(relay)]).start()
    signal.pause()


if __name__ == "__main__":
    main()
