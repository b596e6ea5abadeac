"""Run examples/orders: the shop in this process, and the mailer and the warehouse as agents.

These tests also check that streams are notified when the publishing process has no hub.
"""

from __future__ import annotations

import importlib.util
import sys
from collections.abc import Iterator
from dataclasses import dataclass
from decimal import Decimal
from pathlib import Path
from types import ModuleType
from typing import Any

import pytest
from sqlalchemy import Engine, create_engine, func, select
from sqlalchemy.engine import make_url
from sqlalchemy.orm import Session, sessionmaker

from restante.accounts.projects import create_project
from restante.errors import IdempotencyKeyReused
from restante.inbox import message, producer_of, publish
from restante_agent import Agent, Client
from tests.support.deployment import Deploy, Deployment
from tests.support.paths import ROOT
from tests.support.serving import LiveServer

pytestmark = pytest.mark.long_simulation(reason="plays a shop with two agents")

EXAMPLE = ROOT / "examples" / "orders"


def load(name: str) -> ModuleType:
    """Import a module of the example, which is not a package."""
    spec = importlib.util.spec_from_file_location(f"example_{name}", EXAMPLE / f"{name}.py")
    assert spec is not None
    assert spec.loader is not None
    module = sys.modules[spec.name] = importlib.util.module_from_spec(spec)
    spec.loader.exec_module(module)
    return module


shop, mailer, warehouse = load("shop"), load("mailer"), load("warehouse")


@dataclass
class OrdersExample:
    """The databases and clients of the example."""

    deployment: Deployment
    engine: Engine
    mails: Engine
    folder: Path

    def order(self, session: Session, number: int = 103, **overrides: Any) -> Any:
        defaults = {
            "request": f"purchase-{number}",
            "customer": "Mina",
            "wanted": {"mug": 1, "tea": 2},
            "service": self.deployment.producer.id,
            "mailer": self.deployment.agent.id,
        }
        return shop.place_order(session, number, **(defaults | overrides))

    def work(self, handle: Any = None) -> None:
        """Run the agent until its inbox is empty."""
        who = self.deployment.agent
        with Client(self.deployment.served.url, who.id, who.secret) as client:
            handle = handle or mailer.make_handler(sessionmaker(self.mails))
            Agent(client, handle, state_dir=self.folder).run(until_empty=True)

    def sent(self) -> int:
        with Session(self.mails) as session:
            return int(mailer.count_sent(session))

    def count(self, table: Any) -> int:
        with Session(self.engine) as session:
            return int(session.scalar(select(func.count()).select_from(table)) or 0)


@pytest.fixture
def example(deploy: Deploy, backend: str, tmp_path: Path) -> Iterator[OrdersExample]:
    made = deploy()
    served: LiveServer = made.served
    served.database.run(lambda s: create_project(s, made.tenant.id, "shop"))
    made.renew_tokens()
    url = make_url(served.database_url)
    if backend != "sqlite":
        url = url.set(drivername="mysql+pymysql")
    engine, mails = create_engine(url), create_engine(f"sqlite:///{tmp_path}/mails.db")
    shop.ShopBase.metadata.create_all(engine)
    mailer.MailBase.metadata.create_all(mails)
    with Session(engine) as session, session.begin():
        session.add(shop.Product(product_id="mug", price=Decimal("20.00"), stock=1))
        session.add(shop.Product(product_id="tea", price=Decimal("4.50"), stock=7))
    yield OrdersExample(made, engine, mails, tmp_path / "state")
    shop.ShopBase.metadata.drop_all(engine)
    engine.dispose()
    mails.dispose()


@pytest.mark.all_databases
def test_order_and_event_commit_atomically(example: OrdersExample) -> None:
    bell = example.deployment.listen()
    bell.wait_for("ready")
    with Session(example.engine) as session:
        example.order(session)
        session.rollback()
    assert example.count(shop.Order) == 0
    with Session(example.engine) as session, session.begin():
        order = example.order(session)
        assert order.total == Decimal("29.00")
    # This process has no hub, so the server finds the commit by polling. The rollback left nothing.
    assert bell.wait_for("inbox_updated").data == {"cursor_hint": 1}
    # Retrying the purchase returns the same order and publishes no second event.
    with Session(example.engine) as session, session.begin():
        assert example.order(session).number == 103
        for other in ({"wanted": {"tea": 1}}, {"customer": "Nina"}):
            with pytest.raises(shop.ConflictingOrder):
                example.order(session, **other)
    example.work()
    assert (example.sent(), example.count(shop.Order), example.count(shop.Line)) == (1, 1, 2)
    with Session(example.engine) as session, session.begin(), pytest.raises(shop.SoldOut):
        example.order(session, 104)
    example.work()
    assert example.sent() == 1


def test_redelivered_event_sends_only_one_email(example: OrdersExample) -> None:
    """The mailer stops after it accepts the email and before it acks the event."""
    with Session(example.engine) as session, session.begin():
        example.order(session)
    (event,) = example.deployment.agent.claim(lease_seconds=600)
    with Session(example.mails) as session:
        assert mailer.accept(session, event["payload"])
    results: list[dict[str, Any]] = []
    handle = mailer.make_handler(sessionmaker(example.mails))

    def watched(delivery: Any) -> dict[str, Any]:
        results.append(handle(delivery))
        return results[-1]

    who = example.deployment.agent
    with Client(example.deployment.served.url, who.id, who.secret) as client:
        client.release(event["event_id"], event["claim_generation"])
    example.work(watched)
    assert results == [{"work_id": "order-103-ack", "duplicate": True}]
    assert example.sent() == 1
    with Session(example.mails) as session, pytest.raises(mailer.ConflictingEmail):
        mailer.accept(session, event["payload"] | {"total": "31.00"})


def test_reused_idempotency_key_with_new_payload_is_rejected(example: OrdersExample) -> None:
    with Session(example.engine) as session, session.begin():
        example.order(session)
    changed = message(
        [example.deployment.agent.id],
        project="shop",
        type="order_received",
        correlation_id="order-103",
        idempotency_key="order-103-ack",
        payload={"work_id": "order-103-ack", "total": "31.00"},
    )
    with Session(example.engine) as session, pytest.raises(IdempotencyKeyReused):
        publish(session, producer_of(session, example.deployment.producer.id), [changed])
    example.work()
    assert example.sent() == 1


def test_warehouse_refuses_stale_fences_and_repeated_work(example: OrdersExample) -> None:
    warehouse.WarehouseBase.metadata.create_all(example.mails)
    sessions, who = sessionmaker(example.mails), example.deployment.agent
    route = {"service": example.deployment.producer.id, "warehouse": who.id}
    with Session(example.engine) as session, session.begin():
        shop.change_address(session, 103, "Old Street", request="move-1", **route)
        shop.change_address(session, 103, "New Street", request="move-2", **route)

    def write(event: dict[str, Any], **changes: str) -> Any:
        with sessions.begin() as session:
            return warehouse.set_address(session, event["payload"] | changes, event["fence"])

    with Client(example.deployment.served.url, who.id, who.secret) as client:
        (stalled,) = example.deployment.agent.claim(lease_seconds=600)
        client.reject(stalled["event_id"], stalled["claim_generation"], reason="stalled")
        (newer,) = example.deployment.agent.claim(lease_seconds=600)
        assert [write(newer), write(newer)] == [True, False]
        with pytest.raises(warehouse.ConflictingChange):
            write(newer, address="Other Street")
        with pytest.raises(warehouse.StaleFence):
            write(stalled)
        client.release(newer["event_id"], newer["claim_generation"])
    # The redelivery is a duplicate, but its fence ends the authority of the earlier claim.
    example.work(warehouse.make_handler(sessions))
    with pytest.raises(warehouse.StaleFence):
        write(newer)
    with sessions() as session:
        assert session.get_one(warehouse.Parcel, 103).address == "New Street"
        assert session.scalars(select(warehouse.AppliedChange.work_id)).all() == ["move-2"]
