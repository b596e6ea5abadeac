"""The guide's recipe for erasing a customer leaves none of their data in the database."""

from __future__ import annotations

from datetime import timedelta
from pathlib import Path

import pytest
from sqlalchemy import select
from sqlalchemy.orm import Session

from restante.ids import Prefix, encode_id
from restante.models.accounts import Tenant
from restante.reporting.events.conversations import ConversationIds
from restante.storage.engine import make_engine
from restante.storage.transaction import Database
from tests.docs.checkout import serve_demo
from tests.docs.pages import find_blocks
from tests.support.databases.markers import find_marker
from tests.support.jobs import make_job

AGENT = """
from restante_agent import Agent, Client

client = Client()


def handle(delivery):
    if delivery.event.type != "ticket":
        return None
    key = f"history/{delivery.event.correlation_id}"
    history = delivery.step("history", lambda: client.memory.get(key, default=[]).value)
    client.memory.put(key, [*history, delivery.payload["text"]])
    if delivery.payload["text"] == "Forward it":
        client.publish("demo-agent", {"text": "Forwarded ada@example.com"}, type="note")
    return history


Agent(client, handle).run(until_empty=True)
"""
DEFINE_TICKET = """
    ticket() (
        source instance/demo-producer.env
        restante-agent publish --to demo-agent --type ticket --correlation-id "$@"
    )
    source instance/demo-agent.env
"""


def list_conversation(session: Session) -> list[str]:
    tenant_id = session.scalars(select(Tenant.tenant_id)).one()
    ids = ConversationIds(session, tenant_id, "customer-42").first(100)
    return [encode_id(Prefix.EVENT, event_id) for event_id in ids]


@pytest.mark.timeout(400)
@pytest.mark.long_simulation(reason="plays a guide on a new server")
def test_recipe_erases_archived_scheduled_and_later_events(tmp_path: Path) -> None:
    (program,) = find_blocks("Erase a customer", "python", page="erase-data")
    recipe = find_blocks("Erase a customer", "sh", page="erase-data")[-1]
    (tmp_path / "list_events.py").write_text(program)
    (tmp_path / "agent.py").write_text(AGENT)
    with serve_demo(tmp_path) as checkout:
        engine = make_engine(checkout.environment["RESTANTE_DATABASE_URL"], busy_seconds=30)
        database = Database(engine)
        checkout.run(f"{DEFINE_TICKET} ticket customer-42 'My IBAN is DE89-ADA'; python agent.py")
        checkout.run(f"{DEFINE_TICKET} ticket customer-42 'Any news?'; python agent.py")
        next_month = Database(engine, clock_offset=timedelta(days=31))
        assert make_job("retention", next_month).run_once()["archived"] == 3
        # The receipts then fill more than one page.
        checkout.run(f"""{DEFINE_TICKET}
            for _ in 1 2 3 4 5 6 7 8; do ticket customer-42 'Any news?'; done
            ticket customer-42 'Forward it'
            ticket customer-42 --delay 3600 'Check DE89-ADA'
            ticket customer-7 'My IBAN is DE89-BOB'
            python agent.py
        """)
        tables = {column.partition(".")[0] for column in find_marker(database, "DE89-ADA")}
        assert tables >= {"archived_event", "scheduled_event", "event_step", "memory_entry"}

        checkout.run(f"source instance/demo-agent.env\n{recipe}")
        assert find_marker(database, "DE89-ADA") == set()
        assert find_marker(database, "customer-42") == {"memory_entry.entry_key"}
        assert find_marker(database, "DE89-BOB")

        (follow_up,) = database.run(list_conversation)
        assert find_marker(database, "ada@example.com")
        checkout.run(f"restante event erase --yes {follow_up}")
        assert find_marker(database, "ada@example.com") == set()
        engine.dispose()
