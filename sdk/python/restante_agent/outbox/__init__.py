"""A transactional outbox: publish events in your application's own database transaction.

`enqueue` inserts a row into the table `restante_outbox`. After the commit, `restante-agent outbox
relay` publishes it. Importing this package needs neither SQLAlchemy nor a database driver.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from restante_agent.outbox.writer import enqueue, enqueue_async

if TYPE_CHECKING:
    from sqlalchemy import MetaData

__all__ = ["add_tables", "enqueue", "enqueue_async"]


def add_tables(metadata: MetaData) -> None:
    """Declare both outbox tables in an application's SQLAlchemy metadata.

    Alembic, Flask-Migrate and `create_all` then treat them like the application's own tables. This
    needs no connection or application context, and a second call changes nothing.

    Args:
        metadata: Flask-SQLAlchemy's `db.metadata`, or the `metadata` of a declarative base.

    Raises:
        TypeError: The argument is not a `MetaData`.

    """
    from restante_agent.outbox.tables import declare_tables  # noqa: PLC0415 - It needs SQLAlchemy.

    declare_tables(metadata)
