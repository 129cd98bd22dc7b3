"""The functions of `os` and `fcntl` that only pipes need. Reading, writing and closing are in `file_calls`."""

import fcntl
import os
from collections.abc import Callable
from typing import Any, NoReturn

from quorate.base.system.operating_system import FULL_SYNC
from quorate.sim.failures import Unsimulated
from quorate.sim.foreign.hosted import Make, Replacements, after_import, on_host
from quorate.sim.interfaces import HostProcess
from quorate.sim.pipes import PipeEnd, make_pipe
from quorate.sim.running import refusal


def _of_pipe(act: Callable[..., Any]) -> Make:
    """Return the replacement of a call whose first argument is a descriptor, or an object that has one."""

    def make(real: Any) -> Callable[..., Any]:
        def call(incarnation: HostProcess, fd: Any, *args: Any, **keywords: Any) -> Any:
            end = incarnation.descriptors.get(fd if isinstance(fd, int) else fd.fileno())
            return act(end, *args) if isinstance(end, PipeEnd) else real(fd, *args, **keywords)

        return on_host(call)(real)

    return make


def _refuse(*_: Any) -> NoReturn:
    raise refusal(Unsimulated("a simulated pipe can only be read, written, awaited, closed and made non-blocking"))


def _fcntl(end: PipeEnd, command: int, flags: int = 0) -> int:
    if command == fcntl.F_GETFL:
        return (os.O_RDONLY if end.readable() else os.O_WRONLY) | (0 if end.is_blocking else os.O_NONBLOCK)
    if command == fcntl.F_SETFL:
        end.is_blocking = not flags & os.O_NONBLOCK
    elif command not in {fcntl.F_GETFD, fcntl.F_SETFD}:
        _refuse()
    return 0


def _fcntl_of(real: Any) -> Callable[..., Any]:
    """Return the replacement of `fcntl`, with which programs on macOS also sync their files."""
    of_pipe = _of_pipe(_fcntl)(real)

    def call(_: HostProcess, fd: Any, command: int, *args: Any) -> Any:
        if command == FULL_SYNC:
            os.fsync(fd)
            return 0
        return of_pipe(fd, command, *args)

    return on_host(call)(real)


def replacements() -> Replacements:
    """Yield the functions that create pipes and change their modes."""
    yield os, "pipe", after_import(make_pipe)
    yield os, "pipe2", on_host(make_pipe)
    yield os, "get_blocking", _of_pipe(lambda end: end.is_blocking)
    yield os, "set_blocking", _of_pipe(lambda end, flag: setattr(end, "is_blocking", bool(flag)))
    yield os, "set_inheritable", _of_pipe(lambda *_: None)
    yield fcntl, "fcntl", _fcntl_of
    for module, name in ((os, "dup"), (os, "dup2"), (os, "readv"), (os, "writev"), (fcntl, "ioctl")):
        yield module, name, _of_pipe(_refuse)
