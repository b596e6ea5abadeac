"""What a member did before the upgrade is still attributed to a member."""

from __future__ import annotations

from enum import StrEnum

import flask_migrate
from sqlalchemy import select, text

from restante.audit.chain import record
from restante.audit.entries import Actor, AuditContext
from restante.audit.listing import list_entries, read_entry
from restante.models.inbox import EventContent, InboxEvent
from restante.storage.engine import make_engine
from restante.storage.transaction import Database
from restante_server.app_root import MIGRATIONS
from restante_server.migrate import migration_context, upgrade
from tests.support.factories import make_tenant

ENVELOPE = '{"title":"é \\"kind\\":\\"operator\\"","producer":{"kind":"%s","id":"a","name":"%s"}}'


class OldWord(StrEnum):
    KIND = "operator"
    ACTION = "operator.invite"


def test_producers_are_renamed_and_audit_entries_stay_intact(empty_database_url: str) -> None:
    database = Database(engine := make_engine(empty_database_url))
    upgrade(engine, MIGRATIONS)
    tenant = make_tenant(database)
    inbox = tenant.agent()
    inbox.publish(), inbox.publish()
    by = AuditContext(Actor(OldWord.KIND, "opr_1"))
    database.run(lambda session: record(session, tenant.id, by, OldWord.ACTION, "opr_2"))
    with migration_context(engine, MIGRATIONS):
        flask_migrate.downgrade(revision="0013")
    with engine.begin() as connection:
        connection.execute(text("UPDATE restante_agent_inbox SET sender = 'operator'"))
        for number, kind in enumerate(("operator", "agent"), 1):
            connection.execute(
                text("UPDATE restante_event_content SET envelope = :e WHERE sequence_number = :n"),
                {"e": (ENVELOPE % (kind, "operator")).encode(), "n": number},
            )

    upgrade(engine, MIGRATIONS)

    query = select(InboxEvent.sender, EventContent.envelope).where(
        InboxEvent.sequence_number == EventContent.sequence_number
    )
    assert sorted(database.run(lambda session: session.execute(query).all())) == [
        ("member", (ENVELOPE % ("member", "member")).encode()),
        ("operator", (ENVELOPE % ("agent", "operator")).encode()),
    ]
    (entry,) = database.run(
        lambda s: list_entries(s, tenant.id, limit=9, action="member.invite")
    ).items
    assert entry.current_actor_kind == "member"
    assert database.run(lambda session: read_entry(session, tenant.id, entry.public_id)).intact
    engine.dispose()
