"""Resources outside of the cluster refuse a former holder."""

import asyncio
import contextlib
import io
import sqlite3
from typing import Any

import httpx
import pytest

from quorate.kernel.errors import BadPayload, Fenced, UsageError
from quorate.services import FencedObject, FencingMiddleware, fence_sql
from quorate.services.middleware import Response


def test_sql_refuses_lower_tokens_per_resource() -> None:
    with contextlib.closing(sqlite3.connect(":memory:")) as sql:
        cursor = sql.execute("CREATE TABLE quorate_fences (resource TEXT PRIMARY KEY, token BIGINT NOT NULL)")
        for resource, token in [("a", 9), ("a", 10), ("a", 10), ("b", 1)]:
            fence_sql(cursor, resource, token, placeholder="?")
        for token, error in [(9, Fenced), (0, UsageError), ("11", UsageError)]:
            with pytest.raises(error):
                fence_sql(cursor, "a", token, placeholder="?")


def test_sql_refuses_autocommit_outside_of_a_transaction() -> None:
    with contextlib.closing(sqlite3.connect(":memory:", isolation_level=None)) as sql:
        cursor = sql.execute("CREATE TABLE quorate_fences (resource TEXT PRIMARY KEY, token BIGINT NOT NULL)")
        with pytest.raises(UsageError, match="autocommit"):
            fence_sql(cursor, "a", 2, placeholder="?")
        sql.execute("BEGIN")
        fence_sql(cursor, "a", 1, placeholder="?")
        assert sql.execute("SELECT token FROM quorate_fences").fetchall() == [(1,)]


def test_a_slow_request_cannot_write_after_the_next_holder() -> None:
    writes = []

    async def app(scope: Any, _: Any, send: Any) -> None:
        for _ in range(50 if scope["query_string"] == b"9" else 0):
            await asyncio.sleep(0)
        writes.append(scope["query_string"])
        await Response(200, [], b"").send(send)

    async def main() -> list[httpx.Response]:
        fenced = FencingMiddleware(app, resource=lambda scope: scope["path"][1:] or None, tokens={})
        async with httpx.AsyncClient(transport=httpx.ASGITransport(fenced), base_url="http://files") as client:
            targets = ("a?9", "a?10", "a?10", "a?9", "b?1", "a?", "a?-1", "?")
            return await asyncio.gather(*(client.put(to, headers={"Fencing-Token": to[2:]}) for to in targets))

    assert [response.status_code for response in asyncio.run(main())] == [200, 200, 200, 412, 200, 428, 400, 200]
    assert writes == [b"1", b"", b"9", b"10", b"10"]


class S3Error(Exception):
    """Like the ClientError of botocore."""

    def __init__(self, code: str) -> None:
        self.response = {"Error": {"Code": code}}


class Bucket:
    """One object. As in S3, its ETag depends only on its content."""

    def __init__(self) -> None:
        self.body, self.before_put = None, []

    def get_object(self, **request: Any) -> dict[str, Any]:
        """Return the object or its beginning."""
        if self.body is None:
            raise S3Error("NoSuchKey")
        return {"Body": io.BytesIO(self.body[: 64 if "Range" in request else None]), "ETag": self.body}

    def put_object(self, **request: Any) -> None:
        """Replace the object if the conditions hold."""
        if self.before_put:
            self.before_put.pop()()
        if request.get("IfMatch", self.body) != self.body or ("IfNoneMatch" in request and self.body):
            raise S3Error("PreconditionFailed")
        self.body = request["Body"]


@pytest.mark.parametrize("content", [b"", b"old" * 100])
def test_a_delayed_put_fails_after_the_next_holder_has_read(content: bytes) -> None:
    bucket = Bucket()
    former, current = (FencedObject(bucket, "b", "k", token) for token in (9, 10))
    if content:
        former.write(content)
    bucket.before_put.append(current.read)
    with pytest.raises(Fenced):
        former.write(b"late")
    assert current.read() == content
    current.write(b"")
    assert current.read() == b""
    bucket.body = b"foreign"
    with pytest.raises(BadPayload):
        current.write(b"new")
