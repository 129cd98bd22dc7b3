"""An event loop for a thread that gevent or eventlet has turned into a greenlet.

asyncio keeps the running loop and task for each thread of the system, which all greenlets share. So every request would
seem to run inside our loop. Django would refuse its queries, and no second loop could start.

We therefore put that state aside whenever the loop waits, which it does by switching to their hub. Other switches,
such as those of SQLAlchemy or of a long command, stay within a task and keep the state.
"""

import asyncio
import os
import sys
from typing import Any

import greenlet

_gevent_monkey = sys.modules.get("gevent.monkey")
if _gevent_monkey is not None and _gevent_monkey.is_module_patched("threading"):
    from gevent import get_hub
    from gevent.selectors import GeventSelector as GreenSelector
else:
    import eventlet.hubs
    from eventlet.green.selectors import SelectSelector as GreenSelector

    def get_hub() -> greenlet.greenlet:
        """Return the greenlet of eventlet's hub."""
        return eventlet.hubs.get_hub().greenlet


class _Switches:
    """The trace function of one thread of the system."""

    def __init__(self) -> None:
        self._hub = get_hub()
        self._waiting: dict[greenlet.greenlet, tuple[asyncio.AbstractEventLoop, asyncio.Task[Any] | None, Any]] = {}
        self._earlier = greenlet.gettrace()

    def __call__(self, event: Any, switch: tuple[greenlet.greenlet, greenlet.greenlet]) -> None:
        origin, target = switch
        if target is self._hub:
            self._put_aside(origin)
        elif target in self._waiting:
            self._bring_back(target)
        if self._earlier is not None:
            self._earlier(event, switch)

    def _put_aside(self, waiter: greenlet.greenlet) -> None:
        loop = asyncio._get_running_loop()
        if not isinstance(loop, GreenLoop):
            return
        task = asyncio.current_task(loop)
        self._waiting[waiter] = (loop, task, sys.get_asyncgen_hooks())
        if task is not None:
            asyncio._leave_task(loop, task)
        sys.set_asyncgen_hooks(None, None)
        asyncio._set_running_loop(None)

    def _bring_back(self, waiter: greenlet.greenlet) -> None:
        loop, task, hooks = self._waiting.pop(waiter)
        asyncio._set_running_loop(loop)
        sys.set_asyncgen_hooks(*hooks)
        if task is not None:
            asyncio._enter_task(loop, task)


class _OwnSelector(GreenSelector):  # type: ignore[misc]
    """Unlike a thread, a greenlet lives on after fork(). There it must not read the sockets of the parent."""

    def __init__(self) -> None:
        super().__init__()
        self._process_id = os.getpid()

    def select(self, timeout: float | None = None) -> Any:
        ready = super().select(timeout)
        while os.getpid() != self._process_id:
            get_hub().switch()  # nothing switches back
        return ready


class GreenLoop(asyncio.SelectorEventLoop):
    """A loop that the other greenlets do not see."""

    def __init__(self) -> None:
        super().__init__(_OwnSelector())
        if not isinstance(greenlet.gettrace(), _Switches):
            greenlet.settrace(_Switches())
