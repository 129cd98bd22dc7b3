"""An event loop with a virtual clock, in which a blocking call takes virtual time.

A thread is a greenlet here. So calls of different threads interleave at each request, in an order that only the seed
decides. A blocking call on the loop itself stops all tasks for its duration, as it does in reality.
"""

import asyncio

from greenlet import getcurrent, greenlet


class Thread(greenlet):
    # How many requests it has in flight; see `in_threads`.
    lane_count = 1
    listed_count = 0


class Loop(asyncio.BaseEventLoop):
    def __init__(self):
        super().__init__()
        self.now_s = 0.0
        self._selector, self._clock_resolution = self, 1e-6

    def time(self):
        return self.now_s

    def select(self, timeout):
        assert timeout is not None, "all tasks wait for each other"
        self.now_s += timeout
        return ()

    def _process_events(self, _events):
        pass

    def _write_to_self(self):
        pass

    def run_in_executor(self, _executor, work, *arguments):
        future = self.create_future()

        def run():
            try:
                result = work(*arguments)
            except Exception as error:
                if not future.done():
                    future.set_exception(error)
            else:
                if not future.done():
                    future.set_result(result)

        Thread(run).switch()
        return future

    def block(self, span_s):
        """Like `time.sleep`."""
        if isinstance(thread := getcurrent(), Thread):
            self.call_later(span_s, thread.switch)
            thread.parent.switch()
        else:
            self.now_s += span_s

    def now(self):
        """See `Clock`."""
        return round(self.now_s * 1e9)


class Event:
    """A `threading.Event`."""

    def __init__(self):
        self._is_set, self._loop = False, asyncio.get_running_loop()

    def set(self):
        self._is_set = True

    def is_set(self):
        return self._is_set

    def wait(self, span_s):
        self._loop.block(span_s)


def in_threads(work, items, count=4, weight=None):
    """The requests follow each other, but share their latency."""
    thread = getcurrent()
    thread.lane_count = count
    try:
        yield from map(work, items)
    finally:
        thread.lane_count = 1
