"""The tables, the steps and the workflow."""

import asyncio
import os
from collections.abc import AsyncIterator

import model
from sqlalchemy import ForeignKey, delete
from sqlalchemy.ext.asyncio import async_sessionmaker, create_async_engine
from sqlalchemy.orm import DeclarativeBase, Mapped, mapped_column

import quorate
from quorate.services import Limit
from quorate.services.workflows import RetryAfter, SharedLimit, Undo, current_step, parallel, signal, step, workflow
from quorate.sqlalchemy import exactly_once, ticket_tables, use_tickets

PAGE_CENTS = 3
TURN_COUNT_MAX = 20
# For all calls of the model together, and for those of each tenant.
MODEL_LIMIT = SharedLimit("model", Limit(rate=20), group_limit=Limit(concurrency=4))


class Base(DeclarativeBase):
    """The tables of the pipeline, and those of tickets."""


class Document(Base):
    """What the site writes."""

    __tablename__ = "documents"
    id: Mapped[int] = mapped_column(primary_key=True)
    tenant: Mapped[str]
    decision: Mapped[str | None]


class Page(Base):
    """No constraint keeps a page from being written twice. Its step does."""

    __tablename__ = "pages"
    id: Mapped[int] = mapped_column(primary_key=True)
    document: Mapped[int] = mapped_column(ForeignKey("documents.id"), index=True)
    number: Mapped[int]
    text: Mapped[str]


class Bill(Base):
    """A charge, or with negative cents its refund."""

    __tablename__ = "bills"
    id: Mapped[int] = mapped_column(primary_key=True)
    document: Mapped[int] = mapped_column(ForeignKey("documents.id"), index=True)
    cents: Mapped[int]


engine = create_async_engine(os.environ["DATABASE_URL"], pool_pre_ping=True, pool_timeout=600)
Session = async_sessionmaker(engine, expire_on_commit=False)
app = quorate.App()  # the cluster in QUORATE_AT, or that of `quorate up`
ticket_tables(Base.metadata)
use_tickets(engine, app)


async def relay(tokens: AsyncIterator[str]) -> str:
    """Pass the words of the model on to the readers of the run, and return all of them."""
    text = ""
    try:
        async for token in tokens:
            current_step().emit(token)
            text += token
    except model.Busy as error:
        raise RetryAfter(error.retry_after, "the model is busy") from error
    return text.strip()


@step(attempts=10, limit=MODEL_LIMIT, group=lambda tenant, *_: tenant)
async def read_page(tenant: str, document: int, number: int) -> str:
    """Ask the model for the text of a page."""
    return await relay(model.transcribe(document, number))


@step(attempts=10, limit=MODEL_LIMIT, group=lambda tenant, _: tenant)
async def think(tenant: str, messages: list[dict[str, str]]) -> str:
    """Ask the model for the next turn of the agent."""
    return await relay(model.chat(messages))


@exactly_once(Session)
async def remove_page(document: int, number: int, _text: str) -> None:
    """Undo `store_page`."""
    async with Session.begin() as session:
        await session.execute(delete(Page).filter_by(document=document, number=number))


@step(undo=remove_page)
@exactly_once(Session)
async def store_page(document: int, number: int, text: str) -> None:
    """Add a page."""
    async with Session.begin() as session:
        session.add(Page(document=document, number=number, text=text))


@exactly_once(Session)
async def refund(document: int, cents: int) -> None:
    """Undo `bill`, if its row was written."""
    if (charge := current_step().undoes) and charge.has_succeeded:
        async with Session.begin() as session:
            session.add(Bill(document=document, cents=-cents))


@step(undo=refund)
@exactly_once(Session)
async def bill(document: int, cents: int) -> None:
    """Charge the tenant."""
    async with Session.begin() as session:
        session.add(Bill(document=document, cents=cents))


async def summarise(tenant: str, pages: list[str]) -> str:
    """Run the agent, which looks pages up until it has an answer."""
    messages = [{"role": "user", "content": f"Summarise these {len(pages)} pages."}]
    for _ in range(TURN_COUNT_MAX):
        answer = await think(tenant, messages)
        if not answer.startswith("LOOKUP "):
            return answer
        page = pages[(int(answer.split()[1]) - 1) % len(pages)]
        messages += [{"role": "assistant", "content": answer}, {"role": "tool", "content": page}]
    raise Undo("the agent has found no answer")


@workflow(version=1, attributes=lambda tenant, *_: {"tenant": tenant})
async def process(tenant: str, document: int, page_count: int) -> str:
    """Read a document, and bill it once a person has approved its summary. Otherwise nothing of it stays."""

    async def take_page(number: int) -> str:
        text = await read_page(tenant, document, number)
        await store_page(document, number, text)
        return text

    summary = await summarise(tenant, await parallel(take_page, range(1, page_count + 1)))
    if not await signal("approved", bool, within="3d"):
        raise Undo("the summary was not approved")
    await bill(document, PAGE_CENTS * page_count)
    return summary


app.workflows(process, lease=5)


async def create_tables() -> None:
    """Create the tables. A larger project uses Alembic."""
    async with engine.begin() as connection:
        await connection.run_sync(Base.metadata.create_all)
    await engine.dispose()


if __name__ == "__main__":
    asyncio.run(create_tables())
