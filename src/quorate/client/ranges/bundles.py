"""Bundler: sends the small reads, and the small commits, of one turn of the event loop as one request each.

A bundle gets one attempt. Whatever it leaves open is repeated alone, so each request gets an error of its own.
"""

import asyncio
from collections.abc import Awaitable, Callable, Hashable
from typing import Any, Final, TypeAlias

from quorate.base.common.keys import PAGES
from quorate.base.common.range_messages import BUNDLE_COUNT_MAX, REQUESTS, Commit, Commits, Get, Request, Rows, Vote
from quorate.kernel.errors import IndefiniteError, QuorateError

Outcome: TypeAlias = Rows | Vote | bool
"""A response; or, for a request that must be sent alone, whether it may have had its effect already."""
_Bundle: TypeAlias = list[tuple[Any, asyncio.Future[Outcome]]]

_KEY_COUNT_MAX: Final = 16
_COMMIT_BYTES_MAX: Final = 4_096


class Bundler:
    """Collects requests; `send` makes one attempt."""

    def __init__(self, send: Callable[[Request], Awaitable[Any]]) -> None:
        self._send = send
        self._open: dict[Hashable, _Bundle] = {}
        self._tasks: set[asyncio.Task[None]] = set()

    def add(self, request: Request) -> asyncio.Future[Outcome] | None:
        """Add a request to a bundle, unless it must be sent alone."""
        kind = _kind_of(request)
        if kind is None:
            return None
        loop, bundle = asyncio.get_running_loop(), self._open.get(kind)
        if bundle is None or len(bundle) == BUNDLE_COUNT_MAX or bundle[0][1].get_loop() is not loop:  # after fork()
            bundle = self._open[kind] = []
            loop.call_soon(self._close, kind, bundle)
        future = loop.create_future()
        bundle.append((request, future))
        return future

    def _close(self, kind: Hashable, bundle: _Bundle) -> None:
        self._open.pop(kind, None)
        if len(bundle) == 1:
            _settle(bundle, [False])
        else:
            self._tasks.add(task := asyncio.create_task(self._run(bundle), name="send a bundle"))
            task.add_done_callback(self._tasks.discard)

    async def _run(self, bundle: _Bundle) -> None:
        requests = [request for request, _future in bundle]
        outcomes: list[Outcome] = [True] * len(bundle)
        try:
            outcomes = await (self._read if type(requests[0]) is Get else self._commit)(requests)
        except QuorateError as cause:
            outcomes = [isinstance(cause, IndefiniteError)] * len(bundle)
        finally:
            _settle(bundle, outcomes)

    async def _read(self, gets: list[Get]) -> list[Outcome]:
        keys = sorted({key for get in gets for key in get.keys})
        page = await self._send(Get(keys, gets[0].at, is_latest=gets[0].is_latest, is_bundle=True))
        rows = dict(zip(keys, page.rows, strict=True))
        at = 0 if gets[0].is_latest else page.at  # the latest values have no common time
        return [Rows(at, [rows[key] for key in get.keys]) for get in gets]

    async def _commit(self, commits: list[Commit]) -> list[Outcome]:
        return [vote or True for vote in (await self._send(Commits(commits))).votes]


def _kind_of(request: Request) -> Hashable:
    """Return a value that is equal for requests that can share a bundle; None if it must be sent alone."""
    if type(request) is Get:
        is_small = len(request.keys) <= (1 if request.is_latest else _KEY_COUNT_MAX)
        is_small = is_small and max(request.keys, default=b"") < PAGES[0]  # see `key_for_pages`
        return (request.at, request.is_latest) if is_small and not request.staleness_us else None
    is_small = type(request) is Commit and len(request.writes) + len(request.compared.points) <= 2 * _KEY_COUNT_MAX
    return Commit if is_small and len(REQUESTS.encode(request)) <= _COMMIT_BYTES_MAX else None


def _settle(bundle: _Bundle, outcomes: list[Outcome]) -> None:
    for (_request, future), outcome in zip(bundle, outcomes, strict=True):
        if not future.done():
            future.set_result(outcome)
