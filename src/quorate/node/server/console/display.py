"""Turns payloads into text of a limited length. The browser gets no values, because it would round large integers."""

import json
from contextlib import suppress
from typing import Final

import msgspec

from quorate.base.common.celery_messages import decode_celery_message
from quorate.kernel.errors import QuorateError
from quorate.node.store import queue_messages
from quorate.services import decode_for_display

ROW_LENGTH: Final = 300
FULL_LENGTH: Final = 20_000
# Decoding more than this many bytes per character shown would hold the event loop for nothing.
_DECODED_SHARE: Final = 4
_DECODED_BYTES_MAX: Final = 32 * 1024


class Shown(msgspec.Struct):
    """A payload for people."""

    text: str
    # Why the text is not the whole value; "" if it is.
    note: str = ""


def show(payload: bytes | msgspec.Raw, length: int = FULL_LENGTH) -> Shown:
    """Return at most `length` characters. A payload that is very long or invalid appears as it is stored."""
    if reference := queue_messages.from_reference(payload):
        return Shown("", f"A value of {reference[1]:,} bytes, stored in chunks. Read it with the Python API.")
    data = memoryview(payload)
    text, note = None, ""
    if len(data) <= min(_DECODED_SHARE * length, _DECODED_BYTES_MAX):
        with suppress(QuorateError, ValueError, RecursionError):
            value = decode_for_display(bytes(data), "the payload")
            text = json.dumps(value, ensure_ascii=False, default=str)
            if length == FULL_LENGTH and 80 < len(text) < length // 2:
                indented = json.dumps(value, ensure_ascii=False, default=str, indent=2)
                text = indented if len(indented) <= length else text
        note = "Not a valid payload; shown as it is stored." if text is None else ""
    is_cut = len(data) > length if text is None else len(text) > length
    if text is None:
        text = bytes(data[:length]).decode(errors="replace")
    if is_cut:
        note = f"Cut: this is the beginning of {len(data):,} bytes."
    return Shown(text[:length].encode(errors="backslashreplace").decode(), note)


def show_job(payload: bytes, length: int) -> Shown:
    """Like `show`, but give a task of Celery as its name and arguments. Only its own page adds the stored message."""
    try:
        message = decode_celery_message(payload)
    except ValueError, RecursionError:
        return show(payload, length)
    if not message.task:
        return show(payload, length)
    call = f"{message.task}{message.arguments}"[:ROW_LENGTH]
    if length <= ROW_LENGTH:
        return Shown(call[:length])
    stored = show(payload, length)
    return Shown(f"{call}\n\n{stored.text}", stored.note)
