"""The rules of the Idempotency-Key draft, with FastAPI and a database that is opened in the lifespan."""

import asyncio
import contextlib
from collections.abc import AsyncIterator
from typing import Any

import httpx
import pytest
from fastapi import BackgroundTasks, FastAPI, Request
from fastapi.responses import PlainTextResponse, StreamingResponse

import quorate
from quorate.services import IdempotencyMiddleware

pytestmark = [pytest.mark.slow, pytest.mark.real]


@contextlib.asynccontextmanager
async def shop(**options: Any) -> AsyncIterator[Any]:
    @contextlib.asynccontextmanager
    async def lifespan(app: FastAPI) -> AsyncIterator[None]:
        async with quorate.open(":memory:") as app.state.db:
            yield

    app = FastAPI(lifespan=lifespan)
    state = app.state
    state.runs, state.mails, state.gate = 0, [], asyncio.Barrier(2)
    app.add_middleware(
        IdempotencyMiddleware, db=lambda: state.db, caller=lambda s: Request(s).headers["user"], **options
    )

    async def mail() -> None:
        state.mails.append(await state.db.get("paid"))

    @app.post("/{action}")
    async def pay(action: str, request: Request, tasks: BackgroundTasks, status: int = 200) -> StreamingResponse:
        state.runs += 1
        state.db.once_transaction().execute("INCR", "paid")
        if action == "crash" and state.runs == 1:
            raise OSError
        if action == "slow":
            await state.gate.wait()
            await state.gate.wait()
        tasks.add_task(mail)
        return StreamingResponse(iter([await request.body(), str(state.runs)]), status, {"receipt": "r"})

    async def post(key: str | None, path: str = "/pay", user: str = "ann", body: bytes = b"run ") -> httpx.Response:
        headers = {"user": user} | ({} if key is None else {"Idempotency-Key": key})
        return await client.post(f"http://shop{path}", headers=headers, content=body)

    transport = httpx.ASGITransport(app, raise_app_exceptions=False)
    async with lifespan(app), httpx.AsyncClient(transport=transport) as client:
        yield post, state


def test_requests_are_answered_as_the_draft_says() -> None:
    async def main() -> None:
        async with shop(required=True) as (post, state):
            for request, status, text in [
                (['"a"'], 200, "run 1"),
                (["a"], 200, "run 1"),
                (["a", "/pay", "bob"], 200, "run 2"),
                (["a", "/pay", "ann", b"other"], 422, "different"),
                (["a", "/other"], 422, "different"),
                (["a", "/pay?x"], 422, "different"),
                *[(["b", "/pay?status=402"], 402, "run 3")] * 2,
                (["c", "/pay?status=429"], 429, "run 4"),
                (["c", "/pay?status=429"], 429, "run 5"),
                *[([key], 400, "one Idempotency-Key") for key in (None, "", '""', '"a', '"a", "b"', "k" * 256)],
                (["d", "/pay", "ann", bytes(2**20 + 1)], 413, "at most"),
                (["d", "/pay", "ann", bytes(2**20)], 500, ""),
            ]:
                response = await post(*request)
                assert (response.status_code, text in response.text) == (status, True), request[:3]
            assert state.mails == [b"1", b"2", b"2", b"2", b"2"], "background tasks follow the commit"
            slow = asyncio.create_task(post("e", "/slow"))
            await state.gate.wait()
            assert (await asyncio.wait_for(post("e", "/slow"), 10)).status_code == 409
            await state.gate.wait()
            assert (await slow).headers == {"receipt": "r"}
            assert (await post("e", "/slow")).headers == {"receipt": "r", "idempotent-replayed": "true"}
            async with quorate.connect("quorate://127.0.0.1:1", timeout=0.05) as state.db:
                assert (await post("f")).status_code == 503

    asyncio.run(main())


@pytest.mark.parametrize(
    ("resolve", "text", "paid"),
    [(None, "may have taken effect", None), ("repeat", "run 2", b"1"), (PlainTextResponse("found"), "found", None)],
)
def test_a_retry_of_an_interrupted_request_follows_resolve(resolve: Any, text: str, paid: bytes | None) -> None:
    async def main() -> None:
        async with shop(resolve=resolve) as (post, state):
            assert (await post("a", "/crash")).status_code == 500
            for _ in range(2):
                assert text in (await post("a", "/crash")).text
            assert await state.db.get("paid") == paid

    asyncio.run(main())
