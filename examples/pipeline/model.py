"""A stand-in for a language model. It is slow, and sometimes too busy."""

import asyncio
import secrets
from collections.abc import AsyncIterator

TOKEN_S = 0.1
BUSY_PERCENT = 5


class Busy(Exception):
    """The status 429."""

    retry_after = "1"


async def stream(text: str) -> AsyncIterator[str]:
    """Yield the words of an answer."""
    if secrets.randbelow(100) < BUSY_PERCENT:
        raise Busy
    for word in text.split():
        await asyncio.sleep(TOKEN_S)
        yield word + " "


def transcribe(document: int, page: int) -> AsyncIterator[str]:
    """Read a page."""
    return stream(f"Page {page} of document {document}.")


def chat(messages: list[dict[str, str]]) -> AsyncIterator[str]:
    """Ask for two pages, one after the other, and then answer."""
    read_count = sum(message["role"] == "tool" for message in messages)
    return stream(f"LOOKUP {read_count + 1}" if read_count < 2 else "The document is in order.")
