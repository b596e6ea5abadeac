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
from restante_server.jobs.base import JobGroup
from restante_server.jobs.schedule import TIMERS_JOB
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
    JobGroup([TIMERS_JOB.bind(database), WebhookJob(relay)]).start()
    signal.pause()


if __name__ == "__main__":
    main()
