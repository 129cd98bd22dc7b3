"""An ordinary wallet on PostgreSQL, with SQLAlchemy and asyncpg and without any Quorate code.

It has two bugs. `deposit` reads a balance and writes it back, so two deposits at once can lose one. `pay` repeats its
transaction after a timeout, although the COMMIT may have arrived and only its reply be late or lost.
"""

import asyncio

import asyncpg
from sqlalchemy import text
from sqlalchemy.ext.asyncio import create_async_engine

SCHEMA = """
CREATE TABLE accounts (name text PRIMARY KEY, balance int NOT NULL);
CREATE TABLE payments (id text PRIMARY KEY, made_at timestamptz NOT NULL DEFAULT now());
INSERT INTO accounts VALUES ('ann', 100);
"""
FAILURES = (OSError, asyncpg.PostgresConnectionError, asyncpg.InterfaceError)


async def deposit(url: str, amount: int, *, is_careful: bool) -> None:
    """Add to the balance. The fix locks the row while it is read."""
    engine = create_async_engine(url.replace("postgresql:", "postgresql+asyncpg:"))
    async with engine.begin() as db:
        balance = await db.scalar(text("SELECT balance FROM accounts" + (" FOR UPDATE" if is_careful else "")))
        await db.execute(text("UPDATE accounts SET balance = :new"), {"new": balance + amount})
    await engine.dispose()


async def pay(url: str, payment: str, amount: int, *, is_careful: bool) -> int:
    """Take from the balance, and return the rest. The fix records the payment, so that a repetition has no effect."""
    while True:
        db = None
        try:
            async with asyncio.timeout(0.5):
                db = await asyncpg.connect(url, server_settings={"idle_in_transaction_session_timeout": "2s"})
                await db.execute("BEGIN")
                record = "INSERT INTO payments VALUES ($1) ON CONFLICT DO NOTHING RETURNING true"
                if not is_careful or await db.fetchval(record, payment):
                    await db.execute("UPDATE accounts SET balance = balance - $1", amount)
                rest = await db.fetchval("SELECT balance FROM accounts")
                await db.execute("COMMIT")
                return rest
        except FAILURES:
            await asyncio.sleep(0.1)
        finally:
            if db is not None:
                db.terminate()
