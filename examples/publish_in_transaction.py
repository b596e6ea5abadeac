"""Commit an order together with its event, and roll back another.

Start the demo server with `make serve`. Then run, in the root folder of the clone:

    source .venv/bin/activate
    source instance/demo-producer.env
    python examples/publish_in_transaction.py
"""

import os
import sys

from sqlalchemy import String, create_engine
from sqlalchemy.orm import DeclarativeBase, Mapped, Session, mapped_column

from restante.inbox import message, producer_of, publish

if "RESTANTE_CLIENT_ID" not in os.environ:
    sys.exit("No credentials were found. Run `source instance/demo-producer.env` first.")

# The application uses the same database as the Restante server.
DATABASE_URL = os.environ.get("RESTANTE_DATABASE_URL", "sqlite:///instance/restante.db")
PRODUCER_ID = os.environ["RESTANTE_CLIENT_ID"]


class Base(DeclarativeBase):
    pass


class Order(Base):
    __tablename__ = "example_order"
    id: Mapped[int] = mapped_column(primary_key=True)
    item: Mapped[str] = mapped_column(String(80))


def place_order(session: Session, item: str) -> None:
    order = Order(item=item)
    session.add(order)
    session.flush()  # This assigns order.id.
    payload = {"order_id": order.id, "item": item}
    event = message(["demo-agent"], type="order.placed", payload=payload)
    publish(session, producer_of(session, PRODUCER_ID), [event])


# At MariaDB's default isolation level, concurrent publishers would fail. SQLite lacks this level.
options = {} if DATABASE_URL.startswith("sqlite") else {"isolation_level": "READ COMMITTED"}
engine = create_engine(DATABASE_URL, **options)
Base.metadata.create_all(engine)

with Session(engine) as session:
    place_order(session, "teapot")
    session.commit()
    print("Committed the teapot order and its event.")

    place_order(session, "piano")
    session.rollback()
    print("Rolled back the piano order and its event.")
