"""Models for the append-only audit log. Each tenant has one hash chain, and so does the platform."""

from __future__ import annotations

from datetime import datetime

from sqlalchemy import (
    Index,
    String,
)
from sqlalchemy.orm import Mapped, mapped_column

from restante.ids import Prefix, encode_id
from restante.models.base import Model
from restante.models.types import Hash, Id, Number, ascii_text


class AuditChain(Model):
    """The end of one chain.

    Writers lock this row to append, and it comes last in the lock order.
    """

    __tablename__ = "restante_audit_chain"

    chain_id: Mapped[bytes] = mapped_column(Id, primary_key=True)
    """The tenant's id, or all zeros for the platform."""
    last_number: Mapped[int] = mapped_column(Number)
    last_hash: Mapped[bytes] = mapped_column(Hash)


class AuditEntry(Model):
    """One audited action."""

    __tablename__ = "restante_audit_entry"

    chain_id: Mapped[bytes] = mapped_column(Id, primary_key=True)
    number: Mapped[int] = mapped_column(Number, primary_key=True, autoincrement=False)
    """Starts at 1 and has no gaps."""
    entry_id: Mapped[bytes] = mapped_column(Id, unique=True)
    at: Mapped[datetime]
    actor_kind: Mapped[str] = mapped_column(ascii_text(16))
    actor_id: Mapped[str | None] = mapped_column(String(190))
    action: Mapped[str] = mapped_column(ascii_text(40))
    target: Mapped[str | None] = mapped_column(String(190))
    outcome: Mapped[str] = mapped_column(ascii_text(8))
    reason: Mapped[str | None] = mapped_column(String(500))
    address: Mapped[str | None] = mapped_column(ascii_text(45))
    """The caller's IP address."""
    request_id: Mapped[str | None] = mapped_column(ascii_text(128))
    previous_hash: Mapped[bytes] = mapped_column(Hash)
    entry_hash: Mapped[bytes] = mapped_column(Hash)

    __table_args__ = (
        # Each index serves one filter of the audit list: target, action, actor and time.
        Index(None, "chain_id", "target", "number"),
        Index(None, "chain_id", "action", "number"),
        Index(None, "chain_id", "actor_id", "number"),
        Index(None, "chain_id", "at", "number"),
    )

    @property
    def public_id(self) -> str:
        """The ID that callers see, `aud_…`."""
        return encode_id(Prefix.AUDIT, self.entry_id)

    @property
    def current_actor_kind(self) -> str:
        """The actor's kind by its current name. The hash covers the name that was stored."""
        return "member" if self.actor_kind == "operator" else self.actor_kind
