"""Store the start of a receiver's response, so that a tenant admin can see why a delivery failed.

A response can repeat the event's payload. An excerpt is therefore short-lived, is erased with its
event, and is never returned by an API.
"""

from __future__ import annotations

import ipaddress
import re
from datetime import timedelta

from sqlalchemy import insert
from sqlalchemy.orm import Session

from restante.context import context
from restante.models.callbacks import CallbackResponse
from restante.storage.clock import database_now

MAX_EXCERPT_LENGTH = 1_000
EXCERPT_RETENTION = timedelta(days=3)
_IPV4 = re.compile(r"(?<![0-9])(?:[0-9]{1,3}\.){3}[0-9]{1,3}(?![0-9])")
_IPV6 = re.compile(
    r"(?<![0-9a-z])[0-9a-f]{0,4}(?::[0-9a-f]{0,4}){1,6}:[0-9a-f]{1,4}(?![0-9a-z])", re.IGNORECASE
)


def build_excerpt(body: bytes) -> str:
    """Return the first 1,000 characters of a body, without the IP addresses that are not public.

    The error pages of reverse proxies often name the address of the server behind them.
    """
    text = body.decode(errors="replace")
    for pattern in (_IPV4, _IPV6):
        text = pattern.sub(_hide_internal_address, text)
    return text if len(text) <= MAX_EXCERPT_LENGTH else f"{text[:MAX_EXCERPT_LENGTH]}…"


def _hide_internal_address(match: re.Match[str]) -> str:
    try:
        return match[0] if ipaddress.ip_address(match[0]).is_global else "[internal address]"
    except ValueError:
        return match[0]


def store_excerpt(
    session: Session,
    attempt_id: bytes,
    callback_id: bytes,
    body: bytes,
    *,
    event_id: bytes | None = None,
) -> None:
    """Store the excerpt of a response, unless it is empty. The caller has locked the event."""
    if not body.strip():
        return
    retention = timedelta(seconds=context(session).limits.retention_seconds)
    session.execute(
        insert(CallbackResponse).values(
            attempt_id=attempt_id,
            callback_id=callback_id,
            event_id=event_id,
            excerpt=build_excerpt(body).encode(),
            expires_at=database_now(session) + min(retention, EXCERPT_RETENTION),
        )
    )
