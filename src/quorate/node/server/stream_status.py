"""Counts the streams in which a group is far behind, for the status of a node."""

from collections.abc import Iterator
from itertools import islice
from typing import Final

from quorate.kernel import MILLISECOND, seconds
from quorate.node.server.node import Node
from quorate.node.store import NodeInfo, overdue_streams

_PAGE_COUNT: Final = 20


class StreamStatus:
    """Every client asks for the status. So a request looks at one page of streams, at most once a second."""

    def __init__(self, node: Node) -> None:
        self._node = node
        self._rest: Iterator[bool] = iter(())
        # Of the last complete pass, and of the present one.
        self._overdue_count = self._found_count = 0
        self._look_at: int = node.time.clock.now()

    def describe(self, info: NodeInfo) -> None:
        """Add the count."""
        if (now := self._node.time.clock.now()) >= self._look_at:
            self._look_at = now + seconds(1)
            self._look()
        info.counters["overdue_streams"] = max(self._overdue_count, self._found_count)

    def _look(self) -> None:
        page = list(islice(self._rest, _PAGE_COUNT))
        if not page:
            self._overdue_count, self._found_count = self._found_count, 0
            self._rest = self._all()
            page = list(islice(self._rest, _PAGE_COUNT))
        self._found_count += sum(page)
        if len(page) < _PAGE_COUNT:
            self._overdue_count = self._found_count

    def _all(self) -> Iterator[bool]:
        now_ms = self._node.time.clock.wall_ns() // MILLISECOND
        for replica in list(self._node.replicas.values()):
            yield from overdue_streams(replica.state.spaces[0], now_ms)
