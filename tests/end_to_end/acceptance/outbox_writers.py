"""An application that records purchases, each with an outbox row in the same transaction."""

from __future__ import annotations

from dataclasses import dataclass

from sqlalchemy import Column, Connection, Engine, Integer, MetaData, Table, insert, select, update

from restante_agent import Publication
from restante_agent.outbox import enqueue

PROJECT = "shop"
CUSTOMERS = 20

metadata = MetaData()
customer = Table(
    "customer",
    metadata,
    Column("id", Integer, primary_key=True, autoincrement=False),
    Column("version", Integer, nullable=False),
)
purchase = Table(
    "purchase",
    metadata,
    Column("number", Integer, primary_key=True, autoincrement=False),
    Column("customer", Integer, nullable=False),
    Column("version", Integer, nullable=False),
)


@dataclass(frozen=True, slots=True)
class Purchase:
    """A business row, and the payload of its event.

    The customer is the ordering key. `version` counts the customer's purchases in commit order.
    """

    number: int
    customer: int
    version: int


def create_tables(engine: Engine) -> None:
    """Create the tables, with one more customer than the concurrent writers use."""
    metadata.create_all(engine)
    with engine.begin() as connection:
        rows = [{"id": number, "version": 0} for number in range(CUSTOMERS + 1)]
        connection.execute(insert(customer), rows)


def record_purchase(connection: Connection, number: int, customer_id: int, recipient: str) -> None:
    """Write a purchase and its outbox row. The customer stays locked until the transaction ends."""
    this_customer = customer.c.id == customer_id
    connection.execute(update(customer).where(this_customer).values(version=customer.c.version + 1))
    version = connection.execute(select(customer.c.version).where(this_customer)).scalar_one()
    row = {"number": number, "customer": customer_id, "version": version}
    connection.execute(insert(purchase), row)
    event = build_publication(recipient, customer_id, row)
    enqueue(connection, event, idempotency_key=f"purchase-{number}")


def build_publication(recipient: str, customer_id: int, payload: dict[str, int]) -> Publication:
    return Publication(
        recipients=[recipient],
        project=PROJECT,
        type="purchase.recorded",
        payload=payload,
        ordering_key=f"customer-{customer_id}",
    )


def read_purchases(engine: Engine) -> list[Purchase]:
    """Return the committed purchases."""
    with engine.connect() as connection:
        return [Purchase(*row) for row in connection.execute(select(purchase))]
