"""A shop that commits an order and its event in one transaction.

README.md in this folder explains how to run the example.
"""

from __future__ import annotations

from collections.abc import Mapping
from decimal import Decimal

from sqlalchemy import ForeignKey, Numeric, String, select
from sqlalchemy.orm import DeclarativeBase, Mapped, Session, mapped_column

from restante.inbox import message, producer_of, publish


class ShopBase(DeclarativeBase):
    """The base class for the shop's tables, which are in the same database as Restante's."""


class Product(ShopBase):
    __tablename__ = "shop_product"
    product_id: Mapped[str] = mapped_column(String(20), primary_key=True)
    price: Mapped[Decimal] = mapped_column(Numeric(10, 2))
    stock: Mapped[int]


class Order(ShopBase):
    """An order. `request` is the caller's idempotency key, which lets a retry find the order."""

    __tablename__ = "shop_order"
    number: Mapped[int] = mapped_column(primary_key=True, autoincrement=False)
    request: Mapped[str] = mapped_column(String(64), unique=True)
    customer: Mapped[str] = mapped_column(String(80))
    total: Mapped[Decimal] = mapped_column(Numeric(10, 2))
    status: Mapped[str] = mapped_column(String(10), default="pending")


class Line(ShopBase):
    __tablename__ = "shop_line"
    number: Mapped[int] = mapped_column(ForeignKey("shop_order.number"), primary_key=True)
    product_id: Mapped[str] = mapped_column(ForeignKey("shop_product.product_id"), primary_key=True)
    quantity: Mapped[int]
    price: Mapped[Decimal] = mapped_column(Numeric(10, 2))


class ConflictingOrder(Exception):
    """The idempotency key was already used for different products or a different customer."""


class SoldOut(Exception):
    """A product does not have enough stock."""


def place_order(
    session: Session,
    number: int,
    *,
    request: str,
    customer: str,
    wanted: Mapping[str, int],
    service: str,
    mailer: str,
) -> Order:
    """Add an order and publish an event for its confirmation email. The caller commits both.

    `service` is the ID of the publishing service, and `mailer` is the name or ID of the agent that
    sends the email. The event contains the total, so a later price change cannot affect the email.
    """
    placed = session.scalar(select(Order).where(Order.request == request))
    if placed is not None:
        lines = session.scalars(select(Line).where(Line.number == placed.number))
        ordered = {line.product_id: line.quantity for line in lines}
        if (placed.customer, ordered) != (customer, dict(wanted)):
            raise ConflictingOrder(request)
        return placed
    new_lines = []
    for product_id, quantity in sorted(wanted.items()):
        product = session.get_one(Product, product_id, with_for_update=True)
        if product.stock < quantity:
            raise SoldOut(product_id)
        product.stock -= quantity
        new_lines.append(
            Line(number=number, product_id=product_id, quantity=quantity, price=product.price)
        )
    total = sum((line.price * line.quantity for line in new_lines), Decimal(0))
    order = Order(number=number, request=request, customer=customer, total=total)
    session.add(order)
    session.flush()
    session.add_all(new_lines)
    event = message(
        [mailer],
        type="order_received",
        correlation_id=f"order-{number}",
        idempotency_key=f"order-{number}-ack",
        payload={
            "work_id": f"order-{number}-ack",
            "order": number,
            "customer": customer,
            "total": str(total),
            "message": "Order received; payment still pending",
        },
    )
    publish(session, producer_of(session, service), [event])
    return order


def change_address(
    session: Session, number: int, address: str, *, request: str, service: str, warehouse: str
) -> None:
    """Tell the warehouse where to send an order. `request` is the caller's idempotency key."""
    event = message(
        [warehouse],
        type="address_changed",
        ordering_key=f"order-{number}",  # Only an event with an ordering key has a fence.
        idempotency_key=request,
        payload={"work_id": request, "order": number, "address": address},
    )
    publish(session, producer_of(session, service), [event])
