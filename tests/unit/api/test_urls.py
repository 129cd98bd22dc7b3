"""`connect` takes the login from the URL, as the URLs of SQL databases do."""

import asyncio

import pytest

import quorate
from quorate.api import Member
from quorate.api.asynchronous import open_member
from quorate.kernel.errors import QuorateError, UsageError

PASSWORD, ENCODED = "p@ss:/%", "p%40ss:%2F%25"


@pytest.mark.real
def test_a_client_and_an_app_log_in_with_the_url(monkeypatch):
    async def get(context):
        async with context as db:
            return await db.get("key")

    async def main():
        async with open_member(Member, ":memory:", password=PASSWORD) as store:
            await store.put("key", "value")
            at = store.server.redis_address
            assert await get(quorate.connect(f"quorate://:{ENCODED}@{at}")) == b"value"
            assert await get(quorate.connect(f"quorate://default@{at}", password=PASSWORD)) == b"value"
            with pytest.raises(QuorateError, match="invalid username-password"):
                await get(quorate.connect(f"quorate://ann:{ENCODED}@{at}"))
            with pytest.raises(QuorateError, match="no password was given"):
                await get(quorate.connect(f"quorate://{at}"))
            monkeypatch.setenv("QUORATE_PASSWORD", "of another cluster")
            app = quorate.App("quorate://127.0.0.1:1", password="also of another cluster")
            app._connection.use_url(f"quorate://default:{ENCODED}@{at}")
            assert await get(app._connection.context()) == b"value"

    asyncio.run(main())


@pytest.mark.parametrize(
    ("url", "options", "message"),
    [
        ("quorate://ann:secret@127.0.0.1:1", {"user": "bob"}, "another user"),
        ("quorate://ann:secret@127.0.0.1:1", {"password": "other"}, "another password"),
        ("redis://ann:secret@127.0.0.1:1", {}, "must begin with"),
        ("quorate://ann:secret@", {}, "must contain host:port"),
        ("quorate://ann:se@secret@127.0.0.1", {}, "is not host:port"),
    ],
)
def test_a_refused_url_does_not_reveal_its_password(url, options, message):
    with pytest.raises(UsageError, match=message) as refusal:
        asyncio.run(quorate.connect(url, **options).__aenter__())
    assert "secret" not in str(refusal.value)
