"""Permissions apply to each bucket, and the rules of a queue or workflow cover its large payloads."""

import pytest

from quorate.kernel.errors import Denied
from quorate.services import workflow

TEXT = "x" * (1 << 20)


@workflow
async def length(text: str) -> int:
    return len(text)


def test_a_user_reaches_only_the_chunks_of_what_it_was_granted(secured):
    @secured()
    async def _(site):
        await site.user("+@read +@write +@service +@transaction bucket=files queue=mail workflow=length")
        await site.user("+@read %R~quorate:objects:{files}:*", name="reader")
        async with site.client() as writer, site.client("reader") as reader:
            await writer.objects("files").put("x", b"data")
            assert await reader.objects("files").get("x") == b"data"
            mail = writer.queue("mail")
            assert (await mail.job(await mail.put(TEXT))).payload == TEXT
            assert await (await writer.start(length, TEXT)).arguments() == ([TEXT], {})
            for call in (
                reader.objects("files").delete("x"),
                writer.objects("files2").put("x", b""),
                writer.queue("mail2").put(TEXT),
            ):
                with pytest.raises(Denied):
                    await call
