"""Replace a quarantined event with a corrected copy, in one transaction.

The copy has its own id, the next sequence number and a `corrects` field that names the original.
The original is discarded, and its timeline names the copy. If the original holds its ordering key,
the copy takes over its position. Otherwise the copy joins the end of the key.

This module also implements JSON Merge Patch (RFC 7396), which bulk jobs use to correct many
payloads. Numbers that a patch does not change keep all their digits.
"""

from __future__ import annotations

import json
from collections import Counter
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from datetime import datetime
from enum import StrEnum
from typing import Any

import orjson
from sqlalchemy import insert, select

from restante.accounts.operators import Administrator
from restante.accounts.redaction import find_patched_rule
from restante.accounts.tenants import load_redacted_paths
from restante.audit.entries import Actor, ActorKind
from restante.context import context
from restante.cooperation import cooperative
from restante.errors import RestanteError
from restante.inbox import failures, indexes, ordering, rows, transitions
from restante.inbox.envelope import EventOptions
from restante.inbox.json_text import count_values, parse_exactly
from restante.inbox.page_size import fit_page
from restante.inbox.publishing.append import append, lock_inboxes
from restante.inbox.publishing.publication import NewEvent, hash_key
from restante.inbox.retries import load_policy
from restante.lifecycle import Trigger
from restante.permissions.roles import Permission, PermissionDenied, permission_error
from restante.quarantine import redrive
from restante.session import Session
from restante.storage.clock import format_timestamp
from restante.storage.ids import Prefix, decode_id, encode_id, new_id
from restante.storage.tables.accounts import principal
from restante.storage.tables.inbox import agent_inbox, event_content, event_correlation


class AssignmentNotAmendable(RestanteError):
    """The event belongs to an assignment, so it cannot be amended. Create a new assignment."""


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
    """Publish a corrected copy of a quarantined event and discard the original.

    The copy keeps all other properties, except an expiry that has passed. It requests no delivery
    reports, because it has a different producer.

    `payload` is the new payload, or a function that computes it from the old payload. Pass `force`
    to skip the checks in `redrive.check_safe_to_rerun`. `corrected` is the number of events that
    the same job has already corrected. Their copies may be later, settled events of the same
    ordering key.

    Returns:
        The id of the copy.

    Raises:
        NotFound: The tenant has no such event.
        AssignmentNotAmendable: The event belongs to an assignment.
        RestanteError: Any error that `redrive.redrive` or the `payload` function raises.
    """
    found = redrive.find_quarantined(session, tenant_id, event_id)
    # lock order: the inbox row, then the key, then the event
    head = lock_inboxes(session, [found.recipient_id])[found.recipient_id].head
    locked = redrive.lock_quarantined(session, found)
    row = locked.rows[event_id]
    if failures.get_superseded_by(session, event_id) is not None:
        raise redrive.Superseded
    if row.claim_only:
        raise AssignmentNotAmendable
    redrive.check_recipient_exists(session, found.recipient_id)
    if not force:
        redrive.check_safe_to_rerun(session, found, locked.keys, corrected=corrected)
    if callable(payload):
        payload = payload(found.row.payload or b"")
    copy_id, position = new_id(), None
    key = locked.keys.get(ordering.key_id(row))
    if key is not None and key.head_sequence == row.sequence_number:
        # The discard then promotes no other event, and the copy becomes the head.
        key.remove_head(row)
        ordering.save_keys(session, [key])
        position = row.ordering_sequence
    note = f"corrected by {encode_id(Prefix.EVENT, copy_id)}: {reason}"
    transitions.apply_trigger(session, locked, Trigger.DISCARD, note=note, actor=by.label)
    publish_correction(
        session,
        tenant_id,
        found,
        payload,
        event_id=copy_id,
        by=by,
        head=head,
        now=locked.now,
        position=position,
    )
    return copy_id


def publish_correction(
    session: Session,
    tenant_id: bytes,
    found: rows.LocatedEvent,
    payload: bytes,
    *,
    event_id: bytes,
    by: Actor,
    head: int,
    now: datetime,
    position: int | None = None,
) -> None:
    """Add a copy of an event to its inbox, with `corrects` naming the original.

    The copy has 0 hops, requests no delivery reports, and keeps `expires_at` only if that is still
    ahead.

    Args:
        session: The open transaction, which holds the lock of the inbox row.
        tenant_id: The tenant of the inbox.
        found: The original, in the inbox or in the archive.
        payload: The JSON payload of the copy.
        event_id: The id of the copy.
        by: The producer of the copy.
        head: The inbox's head, read under its lock.
        now: The database's time.
        position: The copy's `ordering_sequence`. By default, it joins the end of its key.
    """
    original = found.row
    envelope = orjson.loads(original.envelope)
    ordering_key = envelope["ordering_key"]
    envelope |= {
        "hops": 0,
        "producer": _build_producer(session, by),
        "created_at": format_timestamp(now),
        "corrects": encode_id(Prefix.EVENT, found.event_id),
    }
    backoff = EventOptions.load(getattr(original, "options", None)).backoff
    new_event = NewEvent(
        event_id=event_id,
        recipient_id=found.recipient_id,
        project_id=found.project_id,
        rank=-envelope["priority"],
        max_attempts=original.max_attempts,
        key_hash=None if ordering_key is None else hash_key(ordering_key),
        available_at=now,
        expires_at=original.expires_at
        if original.expires_at and original.expires_at > now
        else None,
        envelope=orjson.dumps(envelope),
        options=EventOptions(backoff or load_policy(session, found.project_id).backoff).dump(),
        payload=payload,
        original_id=found.event_id,
        ordering_sequence=position,
    )
    if envelope["correlation_id"] is not None:
        session.execute(
            insert(event_correlation),
            {
                "tenant_id": tenant_id,
                "correlation_hash": hash_key(envelope["correlation_id"]),
                "event_id": event_id,
            },
        )
    append(session, [new_event], {found.recipient_id: head}, now)


def _build_producer(session: Session, by: Actor) -> dict[str, Any]:
    """Return the envelope's `producer` field. Agents never see an operator's name."""
    name: str | None = "operator"
    if by.kind is ActorKind.SERVICE:
        query = select(principal.c.name).where(
            principal.c.principal_id == decode_id(Prefix.SERVICE, by.id or "")
        )
        name = session.execute(query).scalar()
    return {"kind": by.kind, "id": by.id, "name": name or by.id, "signed": False}


def apply_merge_patch(target: bytes | None, patch: bytes) -> bytes:
    """Apply a JSON Merge Patch to a JSON text. `target` is None if there is no value yet."""
    return orjson.dumps(
        _merge(None if target is None else parse_exactly(target), parse_exactly(patch))
    )


def find_duplicate_key(patch: bytes) -> str | None:
    """Return a key that occurs twice in one object of the patch, or None."""
    duplicates: list[str] = []

    def collect_duplicates(pairs: list[tuple[str, Any]]) -> None:
        names = Counter(name for name, _ in pairs)
        duplicates.extend(name for name, times in names.items() if times > 1)

    json.loads(patch, object_pairs_hook=collect_duplicates)
    return duplicates[0] if duplicates else None


def _merge(target: Any, patch: Any) -> Any:
    if type(patch) is not dict:
        return patch
    result = dict(target) if type(target) is dict else {}
    for name, value in cooperative(patch.items()):
        if value is None:
            result.pop(name, None)
        else:
            result[name] = _merge(result.get(name), value)
    return result


PREVIEW_LIMIT = 100
"""The maximum number of payloads that a dry run reads."""
_BYTES_PER_VALUE = 32
"""What a JSON value counts towards the page that a dry run reads, because each must be parsed."""
CLEARED_PAYLOADS = {"amended_payload": None, "merge_patch": None}
"""Column values that clear a job's payload data when the job ends."""


class PatchFailure(StrEnum):
    """The reason why a payload cannot be patched."""

    NO_OBJECT = "no_object"
    UNCHANGED = "unchanged"
    TOO_LARGE = "too_large"


_PATCH_FAILURE_DETAILS = {
    PatchFailure.NO_OBJECT: "The payload is not a JSON object, so it cannot be patched.",
    PatchFailure.UNCHANGED: "The merge patch does not change the payload.",
    PatchFailure.TOO_LARGE: "The patched payload would exceed the size limit. Use a smaller patch.",
}


class NotPatched(RestanteError):
    """The merge patch cannot be applied to this payload."""

    def __init__(self, why: PatchFailure) -> None:
        super().__init__(_PATCH_FAILURE_DETAILS[why])
        self.why = why


@dataclass(frozen=True, slots=True)
class PatchPreview:
    """The result of trying a patch on the first `looked_at` events of a selection.

    The names of the count fields are also the JSON fields of the API's `patch_fit` object.
    """

    looked_at: int
    fits: int
    no_object: int
    unchanged: int
    too_large: int
    left_out: frozenset[bytes]
    """The ids of the events that the patch cannot be applied to or would not change."""
    first: bytes | None
    """The id of the first event that the patch applies to, if any."""


def patch_payload(payload: bytes, patch: bytes, *, max_bytes: int) -> bytes:
    """Return the payload with the patch, a JSON object, merged into it.

    Raises:
        NotPatched: The payload is not an object, would not change, or would exceed `max_bytes`.
    """
    try:
        if not isinstance(value := parse_exactly(payload), dict):
            raise NotPatched(PatchFailure.NO_OBJECT)
        before, after = orjson.dumps(value), orjson.dumps(_merge(value, parse_exactly(patch)))
    except (
        ValueError,
        TypeError,
        RecursionError,
    ) as error:  # The payload is not JSON, or cannot be serialised again.
        raise NotPatched(PatchFailure.NO_OBJECT) from error
    if before == after:
        raise NotPatched(PatchFailure.UNCHANGED)
    if len(after) > max_bytes:
        raise NotPatched(PatchFailure.TOO_LARGE)
    return after


def check_may_write(session: Session, administrator: Administrator, patch: bytes | None) -> None:
    """Raise PermissionDenied if the patch writes a path that is redacted for the caller.

    Otherwise an "unchanged" result would reveal the redacted value. A `patch` of None stands for a
    replacement of the whole payload, which writes every path.
    """
    rules = load_redacted_paths(session, administrator)
    rule = next(iter(rules), None) if patch is None else find_patched_rule(json.loads(patch), rules)
    if rule is not None:
        hint = permission_error(Permission.PAYLOADS_UNREDACTED)
        raise PermissionDenied(f"The change would write to the redacted field {rule}. {hint}")


def preview_patch(session: Session, events: Sequence[bytes], patch: bytes) -> PatchPreview:
    """Try a patch on the first events, up to PREVIEW_LIMIT events and one page of payload."""
    size_query = select(agent_inbox.c.event_id, agent_inbox.c.payload_bytes).where(
        agent_inbox.c.event_id.in_(events[:PREVIEW_LIMIT])
    )
    sizes = {row.event_id: row.payload_bytes for row in session.execute(size_query)}
    event_ids = fit_page(events[:PREVIEW_LIMIT], lambda event_id: sizes.get(event_id, 0))
    rows = session.execute(
        select(agent_inbox.c.event_id, event_content.c.payload)
        .join(event_content, indexes.is_event_of(event_content))
        .where(agent_inbox.c.event_id.in_(event_ids))
    )
    payloads = {row.event_id: row.payload for row in rows}
    patch_values = count_values(patch)
    event_ids = fit_page(
        event_ids,
        lambda event_id: (
            _BYTES_PER_VALUE * (count_values(payloads.get(event_id) or b"") + patch_values)
        ),
    )
    max_bytes, patchable = context(session).limits.max_payload_bytes, []
    failures_by_id: dict[bytes, PatchFailure] = {}
    for event_id in event_ids:
        try:
            patch_payload(payloads.get(event_id) or b"", patch, max_bytes=max_bytes)
            patchable.append(event_id)
        except NotPatched as error:
            failures_by_id[event_id] = error.why
    counts = Counter(failures_by_id.values())
    return PatchPreview(
        looked_at=len(event_ids),
        fits=len(patchable),
        no_object=counts[PatchFailure.NO_OBJECT],
        unchanged=counts[PatchFailure.UNCHANGED],
        too_large=counts[PatchFailure.TOO_LARGE],
        left_out=frozenset(failures_by_id),
        first=patchable[0] if patchable else None,
    )
