"""Test that an upgrade keeps which problems a member was told about."""

from __future__ import annotations

from datetime import datetime

from sqlalchemy import select

from restante.member_notifications.history import MessageHistory
from restante.models.members import MemberChannel
from restante.storage.engine import make_engine
from restante_server.app_root import MIGRATIONS
from restante_server.migrate import upgrade
from tests.databases.migrations.old_rows import add_row

AT = datetime(2027, 1, 4, 12, 0, 0, 1)
STORED = (
    b'{"reported":{"a":null,"b":5.0},"pending":["c"],"waits":1}',
    b'{"reported":["d"]}',
    b"{}",
)


def test_reported_problems_survive_the_upgrade(empty_database_url: str) -> None:
    engine = make_engine(empty_database_url)
    upgrade(engine, MIGRATIONS, "0025")
    with engine.begin() as connection:
        for number, history in enumerate(STORED):
            member = {"member_id": number.to_bytes(16)}
            account = {"email": f"{number}@example.com", "role": "platform_admin", "created_at": AT}
            add_row(connection, "member", **member, **account)
            channel = {"format": "json", "destination_encrypted": b"", "saved_at": AT, "due_at": AT}
            add_row(connection, "member_channel", history=history, failures=0, **member, **channel)
    upgrade(engine, MIGRATIONS)
    with engine.connect() as connection:
        stored = connection.scalars(select(MemberChannel.history).order_by(MemberChannel.member_id))
        histories = list(map(MessageHistory.parse, stored))
    engine.dispose()
    assert histories == [
        MessageHistory(reported=["a", "b"], pending=["c"], waits=1),
        MessageHistory(reported=["d"]),
        MessageHistory(),
    ]
