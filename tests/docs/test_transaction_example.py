"""Run the transactions of examples/publish_in_transaction.py and of its guide."""

from __future__ import annotations

import runpy
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest
from sqlalchemy import Engine, event, update
from sqlalchemy.orm import Session

from restante.inbox import producer_of
from restante.models.accounts import Client
from restante.storage.transaction import Database
from tests.docs.checkout import follow, serve_demo
from tests.docs.pages import Block, blocks
from tests.support.factories import AgentInbox, make_tenant
from tests.support.paths import ROOT

COMMANDS = """
source .venv/bin/activate
source instance/demo-producer.env
python examples/publish_in_transaction.py
source instance/demo-agent.env
restante-agent listen --print --until-empty > received
"""


def test_only_the_committed_order_has_an_event(tmp_path: Path) -> None:
    with serve_demo(tmp_path) as checkout:
        follow(checkout, [Block("", "sh", COMMANDS)])
    lines = (tmp_path / "received").read_text().splitlines()
    greeting, *orders = (line for line in lines if line.startswith("#"))
    assert greeting.startswith("#1 greeting")
    assert orders == ['#2 order.placed from demo-producer: {"order_id": 1, "item": "teapot"}']


@pytest.fixture
def demo_inbox(database: Database, monkeypatch: pytest.MonkeyPatch) -> Iterator[AgentInbox]:
    """Return the examples' recipient, on a MariaDB with the defaults of 11.6.2 and newer."""

    def use_snapshot_isolation(connection: Any, _record: object) -> None:
        connection.query("/*M! SET SESSION innodb_snapshot_isolation = ON */")

    tenant = make_tenant(database, "demo")
    inbox = tenant.agent()
    rename = update(Client).where(Client.principal_id == inbox.agent.id).values(name="demo-agent")
    for statement in (rename, update(Client).values(default_project="demo")):
        database.run(lambda session, statement=statement: session.execute(statement))
    url = inbox.database.engine.url.render_as_string(hide_password=False)
    monkeypatch.setenv("RESTANTE_DATABASE_URL", url)
    monkeypatch.setenv("RESTANTE_CLIENT_ID", tenant.service.public_id)
    event.listen(Engine, "connect", use_snapshot_isolation)
    yield inbox
    event.remove(Engine, "connect", use_snapshot_isolation)


@pytest.mark.one_server("mariadb")
def test_guide_publishes_although_another_transaction_did_so_meanwhile(
    demo_inbox: AgentInbox,
) -> None:
    application, *changes = (
        block.text
        for block in blocks(ROOT / "docs/how-to/publish-in-a-transaction.md")
        if block.language == "python"
    )
    url = demo_inbox.database.engine.url.render_as_string(hide_password=False)
    settings = "".join(changes).replace("mysql+pymysql://user:password@host/database", url)
    code = application.replace("sqlite:///restante.db", url)
    names: dict[str, Any] = {"__name__": "shop_app"}
    exec(code.replace("db = SQLAlchemy", f"{settings}\ndb = SQLAlchemy"), names)  # noqa: S102 - the guide
    with names["app"].app_context():
        producer_of(names["db"].session, demo_inbox.tenant.service.public_id)
        demo_inbox.publish(project="demo")
        names["place_order"]("kettle")
        names["db"].engine.dispose()
    assert demo_inbox.inbox_row().head == 2


@pytest.mark.one_server("mariadb")
def test_example_publishes_although_another_transaction_did_so_meanwhile(
    demo_inbox: AgentInbox,
) -> None:
    names = runpy.run_path(str(ROOT / "examples/publish_in_transaction.py"))
    try:
        with Session(names["engine"]) as session, session.begin():
            producer_of(session, demo_inbox.tenant.service.public_id)
            demo_inbox.publish(project="demo")
            names["place_order"](session, "kettle")
    finally:
        names["Base"].metadata.drop_all(names["engine"])
        names["engine"].dispose()
    assert demo_inbox.inbox_row().head == 3
