"""A warehouse that refuses the writes of a stalled worker, and applies each change once.

README.md in this folder explains how to run the example.
"""

from __future__ import annotations

import json
from typing import Any

from sqlalchemy import BigInteger, String, Text, update
from sqlalchemy.orm import DeclarativeBase, Mapped, Session, mapped_column

from restante_agent import Delivery, Reject


class WarehouseBase(DeclarativeBase):
    """The base class for the warehouse's tables, which are in a separate database."""


class Parcel(WarehouseBase):
    """The parcel of an order. `fence` is the highest fence that the warehouse has seen for it."""

    __tablename__ = "warehouse_parcel"
    number: Mapped[int] = mapped_column(primary_key=True, autoincrement=False)
    address: Mapped[str] = mapped_column(Text, default="")
    fence: Mapped[int] = mapped_column(BigInteger)


class AppliedChange(WarehouseBase):
    """A change that the warehouse has made. `work_id` is its idempotency key."""

    __tablename__ = "warehouse_change"
    work_id: Mapped[str] = mapped_column(String(64), primary_key=True)
    body: Mapped[str] = mapped_column(Text)


class StaleFence(Exception):
    """A worker with a later claim has already written to this parcel."""


class ConflictingChange(Exception):
    """A different change was already made with this work ID."""


def set_address(session: Session, work: dict[str, Any], fence: int) -> bool:
    """Change a parcel's address unless the work ID is known, and return whether it was new.

    The caller commits, so the fence, the work ID and the address are saved together.
    """
    # A duplicate raises the fence too, because it proves that the earlier claim has ended.
    parcel = _raise_fence(session, work["order"], fence)
    body = json.dumps(work, sort_keys=True)
    if applied := session.get(AppliedChange, work["work_id"]):
        if applied.body != body:
            raise ConflictingChange(f"{work['work_id']} was already used for a different change.")
        return False
    session.add(AppliedChange(work_id=work["work_id"], body=body))
    parcel.address = work["address"]
    return True


def _raise_fence(session: Session, number: int, fence: int) -> Parcel:
    """Store the fence and return the locked parcel, or raise StaleFence."""
    if session.get(Parcel, number) is None:
        # If two workers get here at once, the primary key fails one of the attempts.
        session.add(Parcel(number=number, fence=fence))
        session.flush()
    # One statement compares the fence and locks the row, so no other write can come in between.
    statement = update(Parcel).where(Parcel.number == number, Parcel.fence <= fence)
    if not session.connection().execute(statement.values(fence=fence)).rowcount:
        raise StaleFence(f"Parcel {number} has already seen a higher fence than {fence}.")
    return session.get_one(Parcel, number, populate_existing=True)


def make_handler(session_factory: Any) -> Any:
    """Return a handler for `restante_agent.Agent`, which passes each event's fence along."""

    def handle(delivery: Delivery) -> dict[str, Any]:
        work = delivery.payload
        key = f"order-{work['order']}"
        # The fences of different ordering keys cannot be compared.
        if delivery.fence is None or delivery.event.ordering_key != key:
            raise Reject(f"Publish this event with the ordering key {key}.")
        with session_factory.begin() as session:
            new = set_address(session, work, delivery.fence)
        return {"work_id": work["work_id"], "duplicate": not new}

    return handle
