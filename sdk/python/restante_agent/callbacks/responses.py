"""The HTTP responses of a receiver, which carry the handler's outcome to the server."""

from __future__ import annotations

import math

from restante_agent import _json
from restante_agent._internal.logs import log
from restante_agent.job.delivery import RunningDelivery
from restante_agent.resources.leases import encode_settlement
from restante_agent.types import Settlement
from restante_agent.types.outcomes import Ack, AttemptFailed, Ending, Outage, Reject, Release

Response = tuple[bytes, int, dict[str, str]]
"""The body, the status and the headers, as a Flask view returns them."""

OUTCOME_HEADER = "Restante-Outcome"
_STATUSES = {Ack: 200, Release: 409, AttemptFailed: 422, Reject: 422, Outage: 503}


def refuse_request(status: int, reason: object) -> Response:
    """Log why a request is refused, and return a response that does not reveal the reason."""
    log.warning("Refused a request to the callback: %s", reason)
    return b"", status, {}


def report_outage(reason: str) -> Response:
    """Log why no handler can run, and return a response that uses no attempt of the event."""
    log.warning("Reporting an outage reason=%s", reason)
    headers = {"Content-Type": "application/json", OUTCOME_HEADER: "outage"}
    return _json.dumps({"outage": {"reason": reason}}), _STATUSES[Outage], headers


def report_timeout(delivery: RunningDelivery, failure: AttemptFailed | None) -> Response:
    """Return the response for a handler that was stopped, with the error that explains it, if any."""
    if failure is None:
        return b"", 504, {}
    body, _, headers = build_outcome_response(delivery, failure)
    return body, 504, headers


def build_outcome_response(delivery: RunningDelivery, ending: Ending) -> Response:
    """Return the response that settles an event. Its body has the fields of a settle request."""
    settlement = Settlement(delivery.event.event_id, delivery.generation, ending, delivery.run)
    operation, fields = encode_settlement(settlement)
    del fields["claim_generation"]
    if delivery.unsent_progress is not None:
        fields["progress"] = delivery.unsent_progress
    headers = {"Content-Type": "application/json", OUTCOME_HEADER: operation}
    if isinstance(ending, Outage):
        log.warning("Reporting an outage event_id=%s reason=%s", settlement.event_id, ending.reason)
        headers[OUTCOME_HEADER] = "outage"
        if seconds := fields.pop("delay_seconds", None):
            headers["Retry-After"] = str(math.ceil(seconds))
    return _json.dumps(fields), _STATUSES[type(ending)], headers
