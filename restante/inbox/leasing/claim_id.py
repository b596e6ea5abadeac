"""Claim ids, which make a claim safe to retry.

Repeating a claim id returns the events of the first claim and claims nothing new. An id that the
caller chose is recorded under a unique key, so only one of two concurrent requests claims.

If the caller sends no id, the server generates one that needs no record. It ends in a checksum,
which a caller's id will not match by chance. The checksum is sent only together with events, so it
shows that the id has been used.
"""

from __future__ import annotations

import hashlib
import re
from collections.abc import Sequence
from dataclasses import dataclass
from datetime import datetime

from sqlalchemy import bindparam, delete, select
from sqlalchemy.orm import Session

from restante.ids import new_id
from restante.models.inbox import ClaimRecord
from restante.storage.statements import BulkInsert, CompiledStatement

_GENERATED_PREFIX = "clm_"
_GENERATED_PATTERN = re.compile(_GENERATED_PREFIX + "[0-9a-f]{40}")
_CHECKSUM_LENGTH = 8


@dataclass(frozen=True, slots=True)
class ClaimId:
    """A claim's public id, and the 16-byte hash of id and consumer that is stored on its events."""

    text: str
    ref: bytes

    @classmethod
    def from_request(cls, text: str | None, consumer: str | None) -> ClaimId:
        """Use the caller's id, or generate one if there is none."""
        if not text:
            text = _GENERATED_PREFIX + new_id().hex()
            text += _checksum(text)
        name = f"{consumer or ''}\0{text}"
        return cls(text, hashlib.sha256(name.encode()).digest()[:16])

    @property
    def is_generated(self) -> bool:
        """Whether the server generated this id and it has its checksum."""
        return _GENERATED_PATTERN.fullmatch(self.text) is not None and self.text.endswith(
            _checksum(self.text[:-_CHECKSUM_LENGTH])
        )

    @property
    def unused_text(self) -> str:
        """The id to return when nothing was claimed. Sending it again starts a new claim."""
        return self.text[:-_CHECKSUM_LENGTH] if self.is_generated else self.text


def _checksum(text: str) -> str:
    return hashlib.sha256(text.encode()).hexdigest()[:_CHECKSUM_LENGTH]


ClaimKey = tuple[bytes, bytes]
"""The primary key of a claim's record: the recipient id and `ClaimId.ref`."""


def list_recorded(session: Session, keys: Sequence[ClaimKey]) -> set[ClaimKey]:
    """Return the keys of those claims that have already taken events."""
    return set(_FIND.rows_merged(session, [{"recipient": r, "ref": ref} for r, ref in keys]))


def record_claim_ids(session: Session, keys: Sequence[ClaimKey], now: datetime) -> None:
    """Record claim ids with the next statement. A concurrent request with one of them waits for it.

    That statement raises IntegrityError if an id is already recorded.
    """
    _INSERT.defer(session, [(*key, now) for key in sorted(keys)])


def delete_claim_id(session: Session, key: ClaimKey) -> None:
    """Delete the record of a claim that got no events."""
    recipient_id, ref = key
    statement = delete(ClaimRecord).filter_by(recipient_id=recipient_id, claim_ref=ref)
    session.execute(statement)


_WHERE_KEY = (
    ClaimRecord.recipient_id == bindparam("recipient"),
    ClaimRecord.claim_ref == bindparam("ref"),
)
_FIND = CompiledStatement(
    select(ClaimRecord.recipient_id, ClaimRecord.claim_ref).where(*_WHERE_KEY)
)
_INSERT = BulkInsert(ClaimRecord, "recipient_id", "claim_ref", "created_at")
