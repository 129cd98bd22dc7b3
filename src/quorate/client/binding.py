"""Which event loop and which process a client belongs to.

After fork(), the child shares the parent's sockets, and even the kernel object with which its event loop polls them.
Closing them through asyncio would remove them from the parent's loop. So the child never touches them again.
"""

import asyncio
import contextlib
import importlib
import os
import sys
from collections.abc import Callable
from typing import Any, Final

from quorate.kernel.errors import UsageError

_FORK_HOOKS: Final = ("py-call-uwsgi-fork-hooks", "py-call-fork-hooks")

_fork_count = 0
_process_id = os.getpid()

at_fork: Final[list[Callable[[], None]]] = []
"""Called in a child process, also where Python's own handlers are not."""


def _note_fork() -> None:
    global _fork_count, _process_id  # noqa: PLW0603
    if _process_id != os.getpid():
        _process_id = os.getpid()
        _fork_count += 1
        for call in at_fork:
            call()


def _follow_uwsgi(uwsgi: Any) -> None:
    """Use the hook of uWSGI, which forks without telling Python."""
    if uwsgi.masterpid():
        with contextlib.suppress(ImportError):  # its first import replaces the hook, so that must not come later
            importlib.import_module("uwsgidecorators")
    earlier = getattr(uwsgi, "post_fork_hook", lambda: None)

    def hook() -> None:
        _note_fork()
        earlier()

    uwsgi.post_fork_hook = hook


os.register_at_fork(after_in_child=_note_fork)
if hasattr(sys.modules.get("uwsgi"), "masterpid"):
    _follow_uwsgi(sys.modules["uwsgi"])


def refuse_unsafe_fork() -> None:
    """Raise UsageError if uWSGI will fork this process without telling Python. Call it before a thread is started.

    That thread may hold or await the interpreter's lock at such a fork, and the child then waits for it forever.
    """
    uwsgi: Any = sys.modules.get("uwsgi")
    if not hasattr(uwsgi, "masterpid") or uwsgi.worker_id() or any(uwsgi.opt.get(name) for name in _FORK_HOOKS):
        return
    if uwsgi.masterpid() == os.getpid() or (not uwsgi.masterpid() and uwsgi.numproc > 1):
        raise UsageError(
            "the application uses Quorate before uWSGI forks its workers, which can make them hang; give uWSGI "
            "--py-call-uwsgi-fork-hooks or --lazy-apps"
        )


def fork_count() -> int:
    """Return a number that is higher in a child than in its parent."""
    return _fork_count


def abandon(*inherited: object) -> None:
    """Keep objects of the parent process from being finalized, even when the interpreter exits."""
    import ctypes

    ctypes.pythonapi.Py_IncRef(ctypes.py_object(inherited))


class Binding:
    """Binds a client to the event loop of its first use."""

    def __init__(self) -> None:
        self.loop: asyncio.AbstractEventLoop | None = None
        # Called on the loop, at the first use.
        self.on_bound: Callable[[], None] | None = None
        # Why the client cannot be used in this process; "" if it can.
        self.refusal = ""

    def check(self) -> None:
        """Raise UsageError unless the client may be used by the code that is running."""
        loop = asyncio._get_running_loop()
        if loop is not None and loop is self.loop:
            return
        if loop is not None:
            loop.create_future()  # the code of a workflow has a loop that refuses this, and pauses the run
        if self.refusal:
            raise UsageError(self.refusal)
        if loop is None or self.loop is not None:
            raise UsageError(
                "this client belongs to another event loop or thread; open a client in each loop, "
                "or use quorate.sync, which all threads can share"
            )
        self.loop = loop
        if self.on_bound is not None:
            self.on_bound()


after_fork: Final[list[Callable[[], None]]] = []
"""Called in a child process, when all clients have left the parent."""
