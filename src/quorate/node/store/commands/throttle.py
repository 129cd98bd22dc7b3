"""Token buckets for rate limits.

A bucket stores how long it needs to be full again. It is refilled by the differences between the leader's timestamps.
Before format 3, log time stands still after a clock is set back, and all calls would be refused for that long.
"""

from typing import Final

from quorate.base.common.numbers import integer
from quorate.base.common.reply import CommandError, Reply
from quorate.node.store.command import family
from quorate.node.store.commands.arguments import ONE
from quorate.node.store.state.space import Space

command = family("service")

_NS_PER_MS: Final = 1_000_000
_NS_MAX: Final = 1 << 61


@command(
    "QUORATE.THROTTLE key ns-per-token burst cost wait-ms: takes tokens; returns 1 or 0, and the ms until they exist",
    6,
    "write denyoom fast",
    ONE,
)
def _throttle(space: Space, args: list[bytes]) -> Reply:
    token_ns, burst, cost, wait_ms = map(integer, args[2:])
    if not (1 <= cost <= burst and 0 < token_ns * burst < _NS_MAX and 0 <= wait_ms * _NS_PER_MS < _NS_MAX):
        raise CommandError("ERR", "cost must be from 1 to burst; the times to refill and to wait, from 0 to 70 years")
    now_ms = space.store.stamp_ms
    debt, _, stamp = (space.value(args[1], bytes) or b"0 0").partition(b" ")
    elapsed_ms = now_ms - integer(stamp)
    debt_ns = max(0, integer(debt) - max(0, elapsed_ms) * _NS_PER_MS)
    delay_ms = max(0, -(((burst - cost) * token_ns - debt_ns) // _NS_PER_MS))
    is_granted = delay_ms <= wait_ms
    if is_granted:
        debt_ns += cost * token_ns
    if is_granted or elapsed_ms < 0:
        space.put(args[1], b"%d %d" % (debt_ns, now_ms), space.store.horizon_ms + debt_ns // _NS_PER_MS + 1)
    return [int(is_granted), delay_ms]
