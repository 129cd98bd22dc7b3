"""Combines the small puts that tasks make at the same time."""

from itertools import islice
from typing import Final, cast

import msgspec

from quorate.base.common import queue_messages as messages
from quorate.client import COMBINED_COUNT_MAX, Combination, Database

_JOB_COUNT_MAX: Final = messages.BATCH_COUNT_MAX // COMBINED_COUNT_MAX
_BYTES_MAX: Final = messages.BATCH_BYTES_MAX // COMBINED_COUNT_MAX


class _Put(msgspec.Struct, array_like=True):
    """A `messages.Put` whose jobs stay encoded."""

    capacity: int
    jobs: list[msgspec.Raw]


_decode: Final = msgspec.msgpack.Decoder(_Put).decode


def _join(commands: list[list[bytes]]) -> list[bytes]:
    name, queue, first, *group = commands[0]
    jobs = [job for args in commands for job in _decode(args[2]).jobs]
    return [name, queue, msgspec.msgpack.encode(_Put(_decode(first).capacity, jobs)), *group]


def _split(commands: list[list[bytes]], ids: list[int]) -> list[list[int]]:
    left = iter(ids)
    return [list(islice(left, len(_decode(args[2]).jobs))) for args in commands]


_PUTS: Final = Combination(_join, _split)


def put_command(queue: bytes, put: messages.Put, group: bytes, *, is_again: bool) -> list[bytes]:
    """Return the command that puts jobs."""
    body = msgspec.msgpack.encode(put)
    if is_again:
        return [b"QUORATE.QPUTAGAIN", queue, body, group]
    if group:
        return [b"QUORATE.QGROUPPUT", queue, body, group]
    return [b"QUORATE.QPUT", queue, body]


async def send_put(db: Database, args: list[bytes]) -> list[int]:
    """Run a command that puts jobs, and return their ids."""
    if len(args[2]) <= _BYTES_MAX and len((put := _decode(args[2])).jobs) <= _JOB_COUNT_MAX:
        ids = await db._combiner.write(args, _PUTS, (*args[:2], put.capacity, *args[3:]))
    else:
        ids = await db.executor.write(args)
    return cast("list[int]", ids)
