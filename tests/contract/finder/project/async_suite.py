import asyncio
import os

import httpx
from fastapi import FastAPI
from sqlalchemy import text
from sqlalchemy.ext.asyncio import create_async_engine

engine = create_async_engine(os.environ["ROWS"].replace(":", f"+{os.environ.get('DRIVER')}:", 1))
app = FastAPI()


@app.post("/bank/{number}")
async def deposit(number: int):
    async with engine.begin() as connection:
        balance = await connection.scalar(text("SELECT balance FROM account WHERE id = :id"), {"id": number})
        await connection.execute(text(f"UPDATE account SET balance = {balance + 5} WHERE id = :id"), {"id": number})


def test_deposit():
    async def main():
        async with engine.begin() as connection:
            await connection.execute(text("CREATE TABLE IF NOT EXISTS account (id int PRIMARY KEY, balance int)"))
            await connection.execute(text("DELETE FROM account"))
            await connection.execute(text("INSERT INTO account VALUES (1, 0)"))
        try:
            async with httpx.AsyncClient(transport=httpx.ASGITransport(app), base_url="http://bank") as client:
                assert (await client.post("/bank/1")).status_code == 200
        finally:
            if "KEEPS_POOL" not in os.environ:
                await engine.dispose()

    asyncio.run(main())
