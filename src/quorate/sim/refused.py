"""The parts of asyncio's interface that are not simulated."""

from typing import Any, Final, NoReturn

from quorate.sim.failures import Unsimulated
from quorate.sim.running import refusal

PROCESSES: Final = "subprocesses are not simulated: run the other program on its own host"
UNIX: Final = "Unix sockets are not simulated: listen on a port of localhost"


class Refused:
    """Raises the reason for each unsupported call."""

    async def create_unix_connection(self, *_: Any, **__: Any) -> NoReturn:
        """Refuse: hosts have no descriptors and share no files."""
        raise refusal(Unsimulated(UNIX))

    async def subprocess_exec(self, *_: Any, **__: Any) -> NoReturn:
        """Refuse: another process has its own clock and its own I/O."""
        raise refusal(Unsimulated(PROCESSES))

    create_unix_server = create_unix_connection
    subprocess_shell = subprocess_exec
