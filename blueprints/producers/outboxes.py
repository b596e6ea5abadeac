"""The endpoint with which an outbox relay reports its state to the console."""

from __future__ import annotations

from typing import Annotated

from pydantic import Field
from sqlalchemy.orm import Session

from blueprints.api_common import ApiRequest, Router, schemas
from blueprints.api_common.auth import PUBLISH_ACCESS
from blueprints.api_common.fields import JSON_INT, MAX_INT64, PrintableText, RequestModel
from blueprints.api_common.responses import ResponseModel, UtcTimestamp
from blueprints.producers.blueprint import coordination
from restante.models.outboxes import MAX_NAME_LENGTH
from restante.reporting.alerts.outboxes import save_report

router = Router(coordination, tag="Publishing")

RowCount = Annotated[int, Field(ge=0, le=MAX_INT64), JSON_INT]


class PoisonRow(RequestModel):
    """An outbox row that could not be published."""

    idempotency_key: PrintableText = Field(max_length=MAX_NAME_LENGTH, description="The row's key.")
    error: PrintableText = Field(max_length=500, description="Why the row was not published.")


class OutboxReportRequest(RequestModel):
    """The current state of an outbox."""

    outbox: PrintableText = Field(
        min_length=1,
        max_length=MAX_NAME_LENGTH,
        description="A name that tells your outboxes apart, such as the database's host and name.",
    )
    unsent: RowCount = Field(description="The number of rows that wait to be published.")
    poison: RowCount = Field(description="The number of unresolved poison rows.")
    poison_rows: list[PoisonRow] = Field(
        default=[], max_length=10, description="The newest of those rows, newest first."
    )
    keeps_running: bool = Field(
        default=False, description="Whether a minute without a report means that the relay stopped."
    )


class OutboxReportResponse(ResponseModel):
    """The confirmation of a report."""

    reported_at: UtcTimestamp


@router.post(
    "/outbox-reports",
    access=PUBLISH_ACCESS,
    summary="Report the state of an outbox",
    description="`restante-agent outbox relay` sends this every 15 seconds. It replaces your last "
    "report about that outbox. The console lists poison rows and stopped relays under "
    "**Needs attention**.",
    examples={"basic": {"outbox": "db.example.com/shop", "unsent": 0, "poison": 0}},
    response_examples={"basic": {"reported_at": schemas.LATER}},
)
def report_outbox(
    session: Session, call: ApiRequest, body: OutboxReportRequest
) -> OutboxReportResponse:
    """Store a relay's report."""
    report = save_report(session, call.principal, **body.model_dump())
    return OutboxReportResponse(reported_at=report.reported_at)
