"""Amend: a corrected event in the place of a quarantined one, in one transaction.

The corrected one is new: its own id, the next sequence, `corrects` naming the old one, which is
discarded and says in its timeline what took its place.
"""

from __future__ import annotations

import json
from collections import Counter
from collections.abc import Callable, Sequence
from dataclasses import dataclass, replace
from datetime import datetime
from enum import StrEnum
from typing import Any

import orjson
from sqlalchemy import insert, select
from sqlalchemy.orm import Session

from restante.accounts.operators import Administrator
from restante.accounts.redaction import written
from restante.accounts.tenants import redacted_for
from restante.audit.entries import Actor, ActorKind
from restante.context import context
from restante.errors import RestanteError
from restante.inbox import failures, rows
from restante.inbox.envelope import Options, instant
from restante.inbox.page_size import fit_page
from restante.inbox.publishing.append import lock_inboxes, place
from restante.inbox.publishing.publication import Arrival, hash_key
from restante.permissions.roles import Right, RightMissing, missing
from restante.quarantine import redrive
from restante.storage.clock import database_now
from restante.storage.ids import Prefix, decode_id, encode_id, new_id
from restante.storage.tables.accounts import principal
from restante.storage.tables.inbox import agent_inbox, event_content, event_correlation

# MERGED restante/inbox/triage/amend


class IsAssigned(RestanteError):
    """A work assignment is not amended, since its assignment waits for this very event: assign anew."""


def amend(
    session: Session,
    tenant_id: bytes,
    event_id: bytes,
    payload: bytes | Callable[[bytes], bytes],
    *,
    by: Actor,
    reason: str,
    force: bool = False,
    corrected: int = 0,
) -> bytes:
    """Publish the event anew with this payload and discard the old one → the new one's id.

    `payload`: that of the new one, or what makes it of the old one's. `corrected`: how many were
    corrected with it before, which of its key are later and may be settled.

    All else is as it was (an expiry that has passed is not); nobody's report is kept, since it has
    another producer. Raises what `payload` does, NotFound, quarantine.NotQuarantined, quarantine.Superseded,
    quarantine.RecipientGone, IsAssigned and, but for `force`, quarantine.LaterSettled and
    quarantine.BeyondDedupHorizon.
    """
    found = redrive.find_quarantined(session, tenant_id, event_id)
    # lock order: the inbox row, then the key, then the event
    head = lock_inboxes(session, [found.recipient_id])[found.recipient_id].head
    row, keys = redrive.lock_quarantined(session, found)
    if failures.superseded_by(session, event_id) is not None:
        raise redrive.Superseded
    if row.claim_only:
        raise IsAssigned
    redrive.check_there(session, found.recipient_id)
    if not force:
        redrive.check_in_time(session, found, keys, head, corrected=corrected)
    now, old, made = database_now(session), found.row, new_id()
    if callable(payload):
        payload = payload(old.payload or b"")
    because = f"corrected by {encode_id(Prefix.EVENT, made)}: {reason}"
    redrive.give_up(session, row, keys, now, actor=by.id or by.kind, reason=because)
    publish_correction(session, tenant_id, found, payload, event_id=made, by=by, head=head, now=now)
    return made


def publish_correction(
    session: Session,
    tenant_id: bytes,
    found: rows.Located,
    payload: bytes,
    *,
    event_id: bytes,
    by: Actor,
    head: int,
    now: datetime,
) -> None:
    """Add a copy of an event to its inbox, with `corrects` naming the original.

    The copy requests no delivery reports, and keeps `expires_at` only if that is still ahead.

    Args:
        session: The open transaction, which holds the lock of the inbox row.
        tenant_id: The tenant of the inbox.
        found: The original, in the inbox or in the archive.
        payload: The JSON payload of the copy.
        event_id: The id of the copy.
        by: The producer of the copy.
        head: The inbox's head, read under its lock.
        now: The database's time.

    """
    old = found.row
    envelope = orjson.loads(old.envelope)
    ordering_key = envelope["ordering_key"]
    envelope |= {
        "producer": _producer(session, by),
        "created_at": instant(now),
        "corrects": encode_id(Prefix.EVENT, found.event_id),
    }
    arrival = Arrival(
        event_id=event_id,
        recipient_id=found.recipient_id,
        project_id=found.project_id,
        rank=-envelope["priority"],
        max_attempts=old.max_attempts,
        key_hash=None if ordering_key is None else hash_key(ordering_key),
        available_at=now,
        expires_at=old.expires_at if old.expires_at and old.expires_at > now else None,
        envelope=orjson.dumps(envelope),
        options=replace(Options.load(getattr(old, "options", None)), report=frozenset()).dump(),
        payload=payload,
    )
    if envelope["correlation_id"] is not None:
        session.connection().execute(
            insert(event_correlation),
            {
                "tenant_id": tenant_id,
                "correlation_hash": hash_key(envelope["correlation_id"]),
                "event_id": event_id,
            },
        )
    place(session, [arrival], {found.recipient_id: head}, now)


def _producer(session: Session, by: Actor) -> dict[str, Any]:
    """Who amends, as the envelope names him. An operator is no more than that to an agent."""
    name: str | None = "operator"
    if by.kind is ActorKind.SERVICE:
        named = select(principal.c.name).where(
            principal.c.principal_id == decode_id(Prefix.SERVICE, by.id or "")
        )
        name = session.connection().execute(named).scalar()
    return {"kind": by.kind, "id": by.id, "name": name or by.id, "signed": False}


# MERGED restante/inbox/merge_patch
# JSON Merge Patch (RFC 7396) on texts: numbers that are not named keep every digit. Pure.


def merged(target: bytes | None, patch: bytes) -> bytes:
    """The text of `target` with `patch` merged into it; None: nothing is there yet."""
    return orjson.dumps(_merge(None if target is None else _read(target), _read(patch)))


def named_twice(patch: bytes) -> str | None:
    """A member that an object of the patch has twice, so that nobody could say which counts; else None."""
    twice: list[str] = []

    def note(members: list[tuple[str, Any]]) -> None:
        names = Counter(name for name, _ in members)
        twice.extend(name for name, times in names.items() if times > 1)

    json.loads(patch, object_pairs_hook=note)
    return twice[0] if twice else None


def _merge(target: Any, patch: Any) -> Any:
    if type(patch) is not dict:
        return patch
    result = dict(target) if type(target) is dict else {}
    for name, value in patch.items():
        if value is None:
            result.pop(name, None)
        else:
            result[name] = _merge(result.get(name), value)
    return result


def _read(text: bytes) -> Any:
    # a number is kept as its digits, which no binary number holds in every case
    return json.loads(text, parse_int=_digits, parse_float=_digits)


def _digits(text: str) -> orjson.Fragment:
    return orjson.Fragment(text)


# MERGED restante/inbox/triage/patching
# One JSON Merge Patch (RFC 7396) for the payloads of many quarantined events: what it makes of each.

LOOKED_AT = 100
"""Payloads that a dry run reads."""
CONTENT_DROPPED = {"amended_payload": None, "merge_patch": None}
"""What a job does not keep once it has ended: it is of payloads."""
_NOTHING = b"{}"


class Unfit(StrEnum):
    """Why a payload is not patched."""

    NO_OBJECT = "no_object"
    UNCHANGED = "unchanged"
    TOO_LARGE = "too_large"


class NotPatched(RestanteError):
    """The payload is no JSON object, or the patch would leave it as it is, or make it too large."""

    def __init__(self, why: Unfit) -> None:
        super().__init__()
        self.why = why


@dataclass(frozen=True, slots=True)
class Fit:
    """What a patch would make of the first payloads, `looked_at` of them; the others are its events."""

    looked_at: int
    fits: int
    no_object: int
    unchanged: int
    too_large: int
    left_out: frozenset[bytes]
    """Those that it does not fit or change."""
    first: bytes | None
    """An event that it fits; None: it fits none of these."""


def patched(payload: bytes, patch: bytes, *, most_bytes: int) -> bytes:
    """The payload with the patch merged into it, which is an object's text. Pure. Raises NotPatched."""
    try:
        if not isinstance(json.loads(payload), dict):
            raise NotPatched(Unfit.NO_OBJECT)
        before, after = merged(payload, _NOTHING), merged(payload, patch)
    except (
        ValueError,
        TypeError,
        RecursionError,
    ) as error:  # no JSON, or no text that can be written
        raise NotPatched(Unfit.NO_OBJECT) from error
    if before == after:
        raise NotPatched(Unfit.UNCHANGED)
    if len(after) > most_bytes:
        raise NotPatched(Unfit.TOO_LARGE)
    return after


def check_may_write(session: Session, who: Administrator, patch: bytes | None) -> None:
    """RightMissing where the patch writes what is kept from him: what it finds unchanged would tell it.

    None: another payload altogether, which writes all of it.
    """
    rules = redacted_for(session, who)
    rule = next(iter(rules), None) if patch is None else written(json.loads(patch), rules)
    if rule is not None:
        takes = missing(Right.PAYLOADS_WHOLE)
        raise RightMissing(f"It would write {rule}, which the tenant has redacted. {takes}")


def fit_of(session: Session, events: Sequence[bytes], patch: bytes) -> Fit:
    """Try the patch on the first of these events: at most LOOKED_AT, and one page of payload."""
    measure = select(agent_inbox.c.event_id, agent_inbox.c.payload_bytes).where(
        agent_inbox.c.event_id.in_(events[:LOOKED_AT])
    )
    sizes = {row.event_id: row.payload_bytes for row in session.connection().execute(measure)}
    some = fit_page(events[:LOOKED_AT], lambda event_id: sizes.get(event_id, 0))
    rows = session.connection().execute(
        select(agent_inbox.c.event_id, event_content.c.payload)
        .join(
            event_content,
            (event_content.c.recipient_id == agent_inbox.c.recipient_id)
            & (event_content.c.sequence_number == agent_inbox.c.sequence_number),
        )
        .where(agent_inbox.c.event_id.in_(some))
    )
    payloads = {row.event_id: row.payload for row in rows}
    most_bytes, fits = context(session).limits.max_payload_bytes, []
    unfit: dict[bytes, Unfit] = {}
    for event_id in some:
        try:
            patched(payloads.get(event_id) or b"", patch, most_bytes=most_bytes)
            fits.append(event_id)
        except NotPatched as error:
            unfit[event_id] = error.why
    many = Counter(unfit.values())
    return Fit(
        looked_at=len(some),
        fits=len(fits),
        no_object=many[Unfit.NO_OBJECT],
        unchanged=many[Unfit.UNCHANGED],
        too_large=many[Unfit.TOO_LARGE],
        left_out=frozenset(unfit),
        first=fits[0] if fits else None,
    )
