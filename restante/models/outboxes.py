"""The model for what outbox relays report. The outboxes are in the applications' own databases."""

from __future__ import annotations

import json
from datetime import datetime, timedelta
from typing import NamedTuple

from sqlalchemy import String, Text
from sqlalchemy.orm import Mapped, mapped_column, relationship

from restante.models.accounts import Client
from restante.models.base import Model
from restante.models.types import ConvertedText, Id, Number, dump_json

MAX_NAME_LENGTH = 190
MAX_SILENCE = timedelta(minutes=1)
"""A relay without a report for this long has stopped. A running one reports every 15 seconds."""


class PoisonRow(NamedTuple):
    """An outbox row that could not be published."""

    idempotency_key: str
    error: str


def _parse_rows(text: str) -> tuple[PoisonRow, ...]:
    return tuple(PoisonRow(*row) for row in json.loads(text))


class OutboxReport(Model):
    """The latest report about one outbox of a service or an agent."""

    __tablename__ = "restante_relay_report"

    principal_id: Mapped[bytes] = mapped_column(Id, primary_key=True)
    outbox: Mapped[str] = mapped_column(String(MAX_NAME_LENGTH), primary_key=True)
    """The location of the application's database."""
    tenant_id: Mapped[bytes] = mapped_column(Id, index=True)
    reported_at: Mapped[datetime] = mapped_column(index=True)
    running_at: Mapped[datetime | None]
    """The last report of a relay that keeps running. NULL if relays have only run until empty."""
    unsent: Mapped[int] = mapped_column(Number)
    poison: Mapped[int] = mapped_column(Number)
    poison_rows: Mapped[tuple[PoisonRow, ...]] = mapped_column(
        ConvertedText(Text(), _parse_rows, dump_json)
    )
    """The newest poison rows, newest first."""

    client: Mapped[Client] = relationship(
        primaryjoin="Client.principal_id == foreign(OutboxReport.principal_id)",
        lazy="raise",
        viewonly=True,
    )

    def is_running(self, now: datetime) -> bool:
        """Return whether a relay is running."""
        return self.running_at is not None and now - self.running_at < MAX_SILENCE

    def has_stopped(self, now: datetime) -> bool:
        """Return whether a relay should be running, but has stopped reporting."""
        return self.running_at is not None and not self.is_running(now)
