"""Models that reveal a restored backup or a lost commit."""

from __future__ import annotations

from datetime import datetime

from sqlalchemy import Index
from sqlalchemy.orm import Mapped, mapped_column

from restante.models.base import Model
from restante.models.types import Id, Number, ascii_text


class DatabaseEpoch(Model):
    """The only row identifies this database's history. `restante db restored` starts a new one."""

    __tablename__ = "restante_database_epoch"

    epoch_id: Mapped[str] = mapped_column(ascii_text(40), primary_key=True)
    started_at: Mapped[datetime]
    checkpoint: Mapped[int] = mapped_column(Number, server_default="0")
    """A counter that only grows. A lower value than last time reveals a restored backup."""
    commits_lost_at: Mapped[datetime | None]
    """When commits were found to be missing. No server uses the database while this is set."""
    is_trial: Mapped[bool] = mapped_column(server_default="0")
    """Whether this is a backup that is only being tried, whose servers must contact nobody."""


class CommitMark(Model):
    """The last commit of each connection to MySQL or MariaDB. See `storage.mysql.commit_marks`."""

    __tablename__ = "restante_commit_mark"

    connection_id: Mapped[bytes] = mapped_column(Id, primary_key=True)
    commit_number: Mapped[int] = mapped_column(Number)
    marked_at: Mapped[datetime]

    __table_args__ = (
        # Finds the newest mark, and rows to prune.
        Index(None, "marked_at"),
    )
