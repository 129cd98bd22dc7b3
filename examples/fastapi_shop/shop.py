"""FastAPI with its rows in PostgreSQL. Each order commits with a job, which writes its invoice exactly once.

Install the extra `sqlalchemy`, fastapi, uvicorn and asyncpg. Start a cluster with `quorate up`, and run here:

    export DATABASE_URL=postgresql+asyncpg://localhost/shop
    python shop.py          # creates the tables
    uvicorn shop:api &
    quorate worker shop &
    curl localhost:8000/orders --json '{"product": "tea", "quantity": 2}'
    curl localhost:8000/orders/1

Stop the cluster and order again: the site answers at once, and the invoice follows when the cluster is back.
"""

import asyncio
import os
from typing import Literal

from fastapi import FastAPI, HTTPException
from pydantic import BaseModel, Field
from sqlalchemy import ForeignKey, select
from sqlalchemy.ext.asyncio import async_sessionmaker, create_async_engine
from sqlalchemy.orm import DeclarativeBase, Mapped, mapped_column

import quorate
from quorate.services import Job
from quorate.sqlalchemy import connection_of, exactly_once, ticket_tables, use_tickets

PRICES_CENTS = {"tea": 450, "coffee": 790}


class Base(DeclarativeBase):
    """The tables of the shop, and those of tickets."""


class Order(Base):
    """What the site writes."""

    __tablename__ = "orders"
    id: Mapped[int] = mapped_column(primary_key=True)
    product: Mapped[str]
    quantity: Mapped[int]


class Invoice(Base):
    """What a worker writes."""

    __tablename__ = "invoices"
    id: Mapped[int] = mapped_column(primary_key=True)
    order_id: Mapped[int] = mapped_column(ForeignKey("orders.id"), index=True)
    cents: Mapped[int]


class Purchase(BaseModel):
    """What a buyer sends."""

    product: Literal["tea", "coffee"]
    quantity: int = Field(ge=1, le=100)


engine = create_async_engine(os.environ["DATABASE_URL"], pool_pre_ping=True)
Session = async_sessionmaker(engine, expire_on_commit=False)
api = FastAPI()
app = quorate.App()  # the cluster in QUORATE_AT, or that of `quorate up`
invoices = app.queue("invoices")
ticket_tables(Base.metadata)
use_tickets(engine, app)


@api.post("/orders", status_code=201)
async def place_order(purchase: Purchase) -> dict[str, int]:
    """Commit an order and its job, or neither."""
    async with Session.begin() as session:
        order = Order(product=purchase.product, quantity=purchase.quantity)
        session.add(order)
        await session.flush()
        invoices.put_in(await connection_of(session), order.id)
    return {"id": order.id}


@api.get("/orders/{order_id}")
async def show_order(order_id: int) -> dict[str, object]:
    """Show an order with the amounts of its invoices."""
    async with Session() as session:
        order = await session.get(Order, order_id)
        if order is None:
            raise HTTPException(404)
        amounts = await session.scalars(select(Invoice.cents).where(Invoice.order_id == order_id))
        return {"product": order.product, "invoices": list(amounts)}


@invoices.worker(concurrency=10)
@exactly_once(Session)
async def write_invoice(job: Job[int]) -> None:
    """Add an invoice. It does not have to look for one from an earlier attempt."""
    async with Session.begin() as session:
        order = await session.get_one(Order, job.payload)
        session.add(Invoice(order_id=order.id, cents=order.quantity * PRICES_CENTS[order.product]))


async def create_tables() -> None:
    """Create the tables. A larger project uses Alembic."""
    async with engine.begin() as connection:
        await connection.run_sync(Base.metadata.create_all)
    await engine.dispose()


if __name__ == "__main__":
    asyncio.run(create_tables())
