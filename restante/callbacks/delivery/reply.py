"""How a request to a callback's endpoint ended. These are only facts, and `rules` decides."""

from __future__ import annotations

import re
from collections.abc import Mapping
from dataclasses import dataclass, field
from datetime import datetime
from http import HTTPStatus

from restante.callbacks.delivery.outcome_header import HandlerOutcome
from restante.models.callbacks import NetworkCause
from restante.times import parse_http_date

MAX_DELAY_SECONDS = 14 * 60
"""The longest wait after a failure. It leaves a minute to deliver within 15 minutes of its end."""
_HTML_START = re.compile(rb"(\xef\xbb\xbf)?\s*<(!doctype html|!--|html|head|body)", re.IGNORECASE)


@dataclass(frozen=True, slots=True)
class Reply:
    """An endpoint's response, or the reason why there is none.

    Attributes:
        status: The HTTP status, or None if there was no response.
        cause: Why there was no response.
        was_sent: False if no connection could be opened, so that no handler has run.
        retry_after_seconds: The delay that the endpoint requested.
        request_headers: The headers that were signed and sent, including the signatures.
        body: The first 4 KiB of the response.
        has_outcome_header: Whether the response has the header `Restante-Outcome`, valid or not.
        reports_outage: Whether the response has the header `Restante-Outcome: outage`.
        reported: The outcome that the handler put in the response.
    """

    status: int | None
    seconds: float
    cause: NetworkCause | None = None
    was_sent: bool = True
    retry_after_seconds: float = 0
    request_headers: Mapping[str, str] = field(default_factory=dict, repr=False)
    body: bytes = field(default=b"", repr=False)
    has_outcome_header: bool = False
    reports_outage: bool = False
    reported: HandlerOutcome | None = field(default=None, repr=False)

    @property
    def is_timeout(self) -> bool:
        """Whether the server, a gateway or the receiver stopped waiting for the handler."""
        return self.cause is NetworkCause.TIMEOUT or self.status == HTTPStatus.GATEWAY_TIMEOUT

    @property
    def is_web_page(self) -> bool:
        """Whether the body is an HTML document, which a proxy may have sent in the handler's place."""
        return self.reported is None and _HTML_START.match(self.body) is not None

    @property
    def is_unanswered(self) -> bool:
        """Whether the handler may still be working on the request."""
        return self.was_sent and self.reported is None and (self.status is None or self.is_timeout)


def parse_retry_after(text: str, now: datetime) -> float:
    """Parse Retry-After (RFC 9110, section 10.2.3) into seconds, up to `MAX_DELAY_SECONDS`.

    An invalid value gives 0.
    """
    if re.fullmatch(r"[0-9]+", text.strip()):
        return min(float(text), MAX_DELAY_SECONDS)
    try:
        delay = parse_http_date(text) - now
    except ValueError:
        return 0
    return min(max(delay.total_seconds(), 0), MAX_DELAY_SECONDS)
