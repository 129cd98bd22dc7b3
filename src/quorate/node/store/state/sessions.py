"""Client sessions: apply each request exactly once, even if it is retried.

A client opens a session under a random number, and numbers its requests 1, 2, 3 … It sends the next one only after the
last one was answered or abandoned. The table stores the last applied request of each session with its reply. A retry
gets the stored reply and changes nothing. A request of an unknown session, or one older than the last, is refused with
SESSION, because it is no longer known whether it was applied. For sessions that begin without being opened, see
`evicted_sessions.py`.

The table has limits: the session whose last request was applied longest ago is evicted, and long replies are forgotten
first. It depends only on the log, so it is the same on every replica.

Source: Liskov & Cowling 2012, section 4.1; Ongaro 2014 (thesis), section 6.3.
"""

from collections import OrderedDict
from collections.abc import Callable
from typing import Final

from quorate.base.common.reply import Pairs, Reply, ReplyError, are_integers, reply_bytes
from quorate.kernel import RequestKey, marks

LONG_REPLY_BYTES: Final = 1_024
"""Replies of this size or more count towards `long_bytes_max`."""
_FORGOTTEN: Final = ReplyError("SESSION", "the request was applied, but its long reply is no longer stored")


def _uncounted_bytes(reply: Reply) -> int:
    """Return the size of the values of HRANDFIELD. `reply_bytes` omits them, and stored sessions depend on that."""
    if type(reply) is list:
        return 0 if are_integers(reply) else sum(map(_uncounted_bytes, reply))
    return sum(len(value) for _, value in reply.items if type(value) is bytes) if type(reply) is Pairs else 0


class Sessions:
    """The client table.

    Args:
        count_max: maximum number of sessions.
        long_bytes_max: maximum total size of the long replies.
        on_evict: called with the client of each session that is evicted.
    """

    def __init__(
        self, count_max: int, long_bytes_max: int = 32 << 20, on_evict: Callable[[int], None] = lambda _client: None
    ) -> None:
        assert count_max > 0, "the table needs room for at least one session"
        self._count_max = count_max
        self._long_bytes_max = long_bytes_max
        self._on_evict = on_evict
        # client → (sequence, reply), least recently used first.
        self._last: OrderedDict[int, tuple[int, Reply]] = OrderedDict()
        # client → size of its long reply, in the same order; and their total.
        self._long: OrderedDict[int, int] = OrderedDict()
        self._long_bytes = 0

    def __len__(self) -> int:
        return len(self._last)

    def __contains__(self, client: int) -> bool:
        return client in self._last

    def open(self, client: int) -> None:
        """Begin a session; has no effect if it is already open."""
        if client not in self._last:
            self._store(client, 0, None)

    def apply_once(self, key: RequestKey, run: Callable[[], Reply], store_format: int) -> Reply:
        """Return the reply to a request; run it only if it was not applied before."""
        last = self._last.get(key.client)
        if last is None:
            return ReplyError("SESSION", "unknown session: it was evicted or never opened")
        if key.sequence == last[0]:
            marks.hit("store: a repeated request was answered from its session")
            return last[1]
        if key.sequence < last[0]:
            return ReplyError("SESSION", f"request {key.sequence} is older than the last one, {last[0]}")
        reply = run()
        if isinstance(reply, ReplyError) and reply.code == "OVERLOADED":
            return reply  # nothing was executed, and the client retries with the same sequence
        is_kept = store_format < 2 or _uncounted_bytes(reply) < LONG_REPLY_BYTES
        self._store(key.client, key.sequence, reply if is_kept else _FORGOTTEN)
        return reply

    def is_new(self, key: RequestKey) -> bool:
        """Return whether a request of an open session comes after its last one."""
        return key.sequence > self._last[key.client][0]

    def record(self, key: RequestKey, reply: Reply) -> None:
        """Store the reply to a new request that was applied together with others."""
        self._store(key.client, key.sequence, reply)

    def _store(self, client: int, sequence: int, reply: Reply) -> None:
        if type(reply) is int and client in self._last and client not in self._long:  # no limit is concerned
            self._last[client] = (sequence, reply)
            self._last.move_to_end(client)
            return
        self._forget_long(client)
        self._last.pop(client, None)
        self._last[client] = (sequence, reply)
        size_bytes = reply_bytes(reply)
        if size_bytes >= LONG_REPLY_BYTES:
            self._long[client] = size_bytes
            self._long_bytes += size_bytes
        if len(self._last) > self._count_max:
            marks.hit("store: the oldest session was forgotten")
            evicted, _ = self._last.popitem(last=False)
            self._forget_long(evicted)
            self._on_evict(evicted)
        while self._long_bytes > self._long_bytes_max:
            oldest = next(iter(self._long))
            self._forget_long(oldest)
            self._last[oldest] = (self._last[oldest][0], _FORGOTTEN)

    def _forget_long(self, client: int) -> None:
        self._long_bytes -= self._long.pop(client, 0)

    def dump(self) -> list[tuple[int, int, Reply]]:
        """Return (client, sequence, reply) of all sessions, least recently used first."""
        return [(client, sequence, reply) for client, (sequence, reply) in self._last.items()]

    def load(self, cells: list[tuple[int, int, Reply]]) -> None:
        """Restore the result of `dump`."""
        for client, sequence, reply in cells:
            self._store(client, sequence, reply)
