"""Find the copies that members have made by sending an event again, and a copy's original."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any, NamedTuple

import orjson
from sqlalchemy import select
from sqlalchemy.orm import Session

from restante.ids import Prefix, encode_id, parse_id
from restante.inbox.events import lookup
from restante.inbox.publishing.provenance import is_server_type
from restante.models.accounts import PrincipalKind
from restante.models.inbox import EventCopy
from restante.reporting.events.event_detail import EventDetail

MAX_COPIES = 20


class CopyLinks(NamedTuple):
    """The public ids of an event's original and of its latest copies, as far as they still exist."""

    original_id: str | None
    copy_ids: list[str]


def load_copy_links(session: Session, event: EventDetail) -> CopyLinks:
    """Return the links of an event that the caller may see. They never leave its tenant."""
    event_id, original_id = parse_id(Prefix.EVENT, event.event_id), None
    if _is_resent(event.envelope):
        linked = session.scalars(select(EventCopy.original_id).filter_by(event_id=event_id)).all()
        for row in lookup.iter_envelopes(session, linked):
            original_id = encode_id(Prefix.EVENT, row.event_id)
    query = select(EventCopy.event_id).filter_by(original_id=event_id)
    latest = session.scalars(query.order_by(EventCopy.event_id.desc()).limit(MAX_COPIES)).all()
    copies = lookup.iter_envelopes(session, latest) if latest else ()
    resent = sorted(row.event_id for row in copies if _is_resent(orjson.loads(row.envelope)))
    return CopyLinks(original_id, [encode_id(Prefix.EVENT, copy_id) for copy_id in resent])


def _is_resent(envelope: Mapping[str, Any]) -> bool:
    """Tell a member's copy from a correction, a delivery report and a rerouted assignment."""
    is_from_member = envelope["producer"]["kind"] == PrincipalKind.MEMBER
    return is_from_member and not envelope["corrects"] and not is_server_type(envelope["type"])
