"""A process that takes a lock once, so that it can be paused. Arguments: the system, the name, and local ports.

It answers each line of its input with a line of JSON:

    ready    true, when the process has started
    take     the token or null, when it has the lock
    check    whether it still holds the lock
    write    true; this stands for its write to the counter

It releases the lock at the end of its input.
"""

import asyncio
import contextlib
import json
import logging
import sys
from typing import Final

from quorate.base.env import Address
from quorate.kernel import errors
from quorate.lab.real_locks.clients import LOCKS, Grant

_RETRY_S: Final = 0.2


async def _main(system: str, name: str, *ports: str) -> None:
    addresses = [Address("127.0.0.1", int(port)) for port in ports]

    async def take() -> Grant:
        while True:
            with contextlib.suppress(errors.OperationError):  # a server was killed during the wait
                return await stack.enter_async_context(LOCKS[system](addresses, name))
            await asyncio.sleep(_RETRY_S)

    async with contextlib.AsyncExitStack() as stack:
        while line := await asyncio.to_thread(sys.stdin.readline):
            answer: int | None = True
            if line == "take\n":
                grant = await take()
                answer = grant.token
            elif line == "check\n":
                answer = await grant.is_held()
            sys.stdout.write(json.dumps(answer) + "\n")
            sys.stdout.flush()


if __name__ == "__main__":
    logging.disable(logging.WARNING)  # lost connections and leases are expected
    asyncio.run(_main(*sys.argv[1:]))
