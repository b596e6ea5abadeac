"""Create schedules, set the database's clock, and run the job that publishes occurrences."""

from __future__ import annotations

from collections.abc import Mapping
from datetime import datetime
from typing import Any

import orjson

from restante.audit.entries import IN_PROCESS
from restante.ids import new_id
from restante.models.schedules import Schedule
from restante.permissions.principal import Principal
from restante.schedules.manage import create_schedule, get_schedule
from restante.storage.clock import database_now
from restante.storage.transaction import Database
from tests.support.factories import AgentInbox
from tests.support.jobs import make_job

HOURLY = "0 * * * *"
START = datetime(2031, 1, 1, 0, 30)


def set_clock(database: Database, moment: datetime) -> None:
    """Set the database's clock, which then keeps running."""
    database.clock_offset += moment - database.run(database_now)


def add_schedule(
    inbox: AgentInbox,
    cron: str = HOURLY,
    *,
    creator: Principal | None = None,
    timezone: str = "UTC",
    coalesce: bool = False,
    **fields: Any,
) -> bytes:
    """Create a schedule for this inbox. The default creator is the tenant's service."""
    by, event = creator or inbox.tenant.service, inbox.publication(**fields)
    timing: dict[str, Any] = {"cron": cron, "timezone": timezone, "coalesce": coalesce}
    return inbox.run(
        lambda s: create_schedule(s, by, IN_PROCESS, event, name=new_id().hex(), **timing).id
    )


def load_schedule(inbox: AgentInbox, schedule_id: bytes) -> Schedule:
    """Return a schedule of the tenant's service."""
    return inbox.run(lambda s: get_schedule(s, inbox.tenant.service, schedule_id))


def run_job(database: Database) -> Mapping[str, int]:
    """Run one pass of the job."""
    return make_job("schedules", database).run_once()


def list_origins(inbox: AgentInbox) -> list[tuple[str, str]]:
    """Return the schedule's id and the occurrence's time, to the minute, of each event."""
    origins = (orjson.loads(text)["schedule"] for text in inbox.page(limit=1000).events)
    return [(origin["schedule_id"], origin["occurrence_at"][:16]) for origin in origins]
