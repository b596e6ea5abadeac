"""Tables for the idempotency keys that make a repeated request take effect only once."""

from __future__ import annotations

from sqlalchemy import Column, Index, Table

from restante.storage.base import TABLE_OPTIONS, Blob, Hash, Id, Instant, metadata

# The Idempotency-Key header of one request that committed.
idempotency_key = Table(
    "restante_idempotency_key",
    metadata,
    Column("principal_id", Id, primary_key=True),
    Column("key_hash", Hash, primary_key=True),
    # Detects a key that is reused for a different request.
    Column("request_hash", Hash, nullable=False),
    # JSON: the ids that the request created, from which the response is rebuilt.
    Column("result_ids", Blob, nullable=False),
    Column("created_at", Instant, nullable=False),
    Column("expires_at", Instant, nullable=False),
    # Finds rows to prune.
    Index(None, "expires_at"),
    **TABLE_OPTIONS,
)

# The idempotency_key of one publication, per producer and recipient.
publication_key = Table(
    "restante_publication_key",
    metadata,
    Column("producer_id", Id, primary_key=True),
    Column("recipient_id", Id, primary_key=True),
    Column("key_hash", Hash, primary_key=True),
    # Detects a key that is reused for a different publication.
    Column("body_hash", Hash, nullable=False),
    Column("event_id", Id, nullable=False),
    Column("expires_at", Instant, nullable=False),
    # Finds rows to prune.
    Index(None, "expires_at"),
    **TABLE_OPTIONS,
)

# The claim_id of one claim that returned events. Those events have the same claim_ref.
claim_record = Table(
    "restante_claim_record",
    metadata,
    Column("recipient_id", Id, primary_key=True),
    Column("claim_ref", Id, primary_key=True),
    Column("created_at", Instant, nullable=False),
    # Finds rows to prune.
    Index(None, "created_at"),
    **TABLE_OPTIONS,
)
