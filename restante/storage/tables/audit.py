"""Tables for the append-only audit log. Each tenant has one hash chain, and so does the platform."""

from __future__ import annotations

from sqlalchemy import Column, Index, String

from restante.storage import types

# The end of one chain. Writers lock this row to append, and it comes last in the lock order.
audit_chain = types.define_table(
    "restante_audit_chain",
    # The tenant's id, or all zeros for the platform.
    Column("chain_id", types.Id, primary_key=True),
    Column("last_number", types.Number, nullable=False),
    Column("last_hash", types.Hash, nullable=False),
)

# One audited action.
audit_entry = types.define_table(
    "restante_audit_entry",
    Column("chain_id", types.Id, primary_key=True),
    # Starts at 1 and has no gaps.
    Column("number", types.Number, primary_key=True, autoincrement=False),
    Column("entry_id", types.Id, nullable=False, unique=True),
    Column("at", types.Instant, nullable=False),
    Column("actor_kind", types.ascii_text(16), nullable=False),
    Column("actor_id", String(190), nullable=True),
    Column("action", types.ascii_text(40), nullable=False),
    Column("target", String(190), nullable=True),
    Column("outcome", types.ascii_text(8), nullable=False),
    Column("reason", String(500), nullable=True),
    # The caller's IP address.
    Column("address", types.ascii_text(45), nullable=True),
    Column("request_id", types.ascii_text(128), nullable=True),
    Column("previous_hash", types.Hash, nullable=False),
    Column("entry_hash", types.Hash, nullable=False),
    # Each index serves one filter of the audit list: target, action, actor and time.
    Index(None, "chain_id", "target", "number"),
    Index(None, "chain_id", "action", "number"),
    Index(None, "chain_id", "actor_id", "number"),
    Index(None, "chain_id", "at", "number"),
)
