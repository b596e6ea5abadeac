"""Models that server processes use to coordinate: notifications, open streams and live nodes."""

from __future__ import annotations

from datetime import datetime

from sqlalchemy import (
    Index,
    Text,
)
from sqlalchemy.orm import Mapped, mapped_column

from restante.models.base import Model
from restante.models.types import Hash, Id, Number, Serial, ascii_text


class Notification(Model):
    """A signal that an inbox has claimable events, written by the transaction that caused it.

    It can also signal other changes (see NO_PROJECT and OUTCOME in notifications/notify.py). Ids
    are not in commit order, so readers re-read recent gaps. Rows are pruned by id, so a writer does
    not have to read the clock.
    """

    __tablename__ = "restante_notification"

    notification_id: Mapped[int] = mapped_column(Serial, primary_key=True, autoincrement=True)
    recipient_id: Mapped[bytes] = mapped_column(Id)
    project_id: Mapped[bytes] = mapped_column(Id)
    head: Mapped[int | None] = mapped_column(Number)
    """The inbox's last sequence number, if the writer knew it."""

    __table_args__ = ({"sqlite_autoincrement": True},)


class OpenStream(Model):
    """One open SSE stream."""

    __tablename__ = "restante_open_stream"

    stream_id: Mapped[bytes] = mapped_column(Id, primary_key=True)
    recipient_id: Mapped[bytes] = mapped_column(Id)
    node_id: Mapped[bytes] = mapped_column(Id)
    opened_at: Mapped[datetime]

    __table_args__ = (
        # Checks whether an agent is connected.
        Index(None, "recipient_id"),
        # Finds the streams of a node.
        Index(None, "node_id"),
    )


class Node(Model):
    """One server or maintenance process.

    It counts as dead once its heartbeat (seen_at) is too old.
    """

    __tablename__ = "restante_node"

    node_id: Mapped[bytes] = mapped_column(Id, primary_key=True)
    seen_at: Mapped[datetime]
    secret_key_id: Mapped[bytes | None] = mapped_column(Id)
    """The ID of the process's current secret key, which does not reveal the key."""


class SubscribeTicket(Model):
    """A single-use ticket that opens a stream.

    It copies the claims of the access token that requested it. Using the ticket deletes the row.
    """

    __tablename__ = "restante_subscribe_ticket"

    ticket_hash: Mapped[bytes] = mapped_column(Hash, primary_key=True)
    recipient_id: Mapped[bytes] = mapped_column(Id)
    credential_id: Mapped[bytes] = mapped_column(Id)
    token_id: Mapped[str] = mapped_column(ascii_text(32))
    kid: Mapped[str] = mapped_column(ascii_text(64))
    scopes: Mapped[str] = mapped_column(Text)
    issued_at: Mapped[int] = mapped_column(Number)
    """This column and the next are the token's iat and exp, in Unix seconds."""
    token_expires_at: Mapped[int] = mapped_column(Number)
    expires_at: Mapped[datetime]

    __table_args__ = (
        # Finds rows to prune.
        Index(None, "expires_at"),
    )
