"""A FastAPI shop that commits each order and its event together, with async SQLAlchemy.

Start the demo server with `make serve`. Then run, in the root folder of the clone:

    source .venv/bin/activate
    source instance/demo-producer.env
    uvicorn --app-dir examples fastapi_outbox:app --uds instance/shop.sock &
    curl --unix-socket instance/shop.sock -X POST http://shop/orders/teapot
    restante-agent outbox relay --database-url sqlite:///instance/fastapi.db --until-empty
"""

import uuid
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager

from fastapi import FastAPI, HTTPException
from sqlalchemy import String
from sqlalchemy.ext.asyncio import async_sessionmaker, create_async_engine
from sqlalchemy.orm import DeclarativeBase, Mapped, mapped_column

from restante_agent.outbox import add_tables, enqueue_async

IN_STOCK = {"teapot", "kettle"}

engine = create_async_engine("sqlite+aiosqlite:///instance/fastapi.db")
sessions = async_sessionmaker(engine)


class Base(DeclarativeBase):
    pass


add_tables(Base.metadata)


class Order(Base):
    __tablename__ = "shop_order"
    id: Mapped[uuid.UUID] = mapped_column(primary_key=True)
    item: Mapped[str] = mapped_column(String(80))


@asynccontextmanager
async def lifespan(_: FastAPI) -> AsyncIterator[None]:
    async with engine.begin() as connection:  # A real project uses migrations.
        await connection.run_sync(Base.metadata.create_all)
    yield
    await engine.dispose()


app = FastAPI(lifespan=lifespan)


@app.post("/orders/{item}", status_code=201)
async def place_order(item: str) -> dict[str, str]:
    order_id = uuid.uuid4()
    async with sessions.begin() as session:
        session.add(Order(id=order_id, item=item))
        await enqueue_async(
            session,
            "demo-agent",
            {"order_id": str(order_id), "item": item},
            type="order.placed",
            idempotency_key=f"order-placed-{order_id}",
        )
        if item not in IN_STOCK:  # An exception rolls back the order and its event.
            raise HTTPException(409, f"The {item} is out of stock.")
    return {"order_id": str(order_id)}
