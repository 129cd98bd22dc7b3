"""When the keys of a running Redis expire, by the clock of the target."""

from typing import Final, NamedTuple

from quorate.node.transfer.cluster import Cluster
from quorate.node.transfer.pieces import Name, shifted
from quorate.node.transfer.redis_source import Link
from quorate.node.transfer.scratch import Dates

# If the clocks may be this close, dates are copied exactly.
_AGREEMENT_MS: Final = 100
_SAMPLE_COUNT: Final = 5
# Command → the position of the key that loses its expiry. Those that end in STORE do so with their first key.
_CLEARING: Final = {b"DEL": 1, b"UNLINK": 1, b"MSET": 1, b"PERSIST": 1, b"BITOP": 2}


class Skew(NamedTuple):
    """Bounds of how far the clock of the target is ahead of that of the source."""

    least_ms: int
    most_ms: int

    def allows(self, shift_ms: int, tolerance_ms: int) -> bool:
        """Return whether the clocks may differ by about this much."""
        return self.least_ms - tolerance_ms <= shift_ms <= self.most_ms + tolerance_ms

    @property
    def shift_ms(self) -> int:
        """What to add to a date of the source, so that a key keeps its remaining time."""
        return 0 if self.allows(0, _AGREEMENT_MS) else (self.least_ms + self.most_ms) // 2


async def measure_skew(link: Link, cluster: Cluster) -> Skew:
    """Read the target's clock between two readings of the source's. Raise Refused if one does not allow TIME."""
    samples = []
    for _ in range(_SAMPLE_COUNT):
        times = await link.ask(b"TIME"), await cluster.executor.send([b"TIME"], is_write=False), await link.ask(b"TIME")
        before_ms, target_ms, after_ms = (1_000 * int(time_s) + int(time_us) // 1_000 for time_s, time_us in times)
        samples.append(Skew(target_ms - after_ms, target_ms - before_ms))
    return min(samples, key=lambda one: one.most_ms - one.least_ms)


class Guarded(NamedTuple):
    """A command of the source, among those that must run in one transaction with it."""

    commands: list[list[bytes]]
    # The first this many commands return 0 if the target lacks a key that the source had.
    check_count: int


class Expiries:
    """The expiry that each key has in the source at the position of a follower.

    The source sends DEL when a key expires, so its commands never depend on a clock. The target gets the true expiry
    times, which stay right if the follower is killed. So it may have removed a key by the time a command arrives that
    uses it. `guard` makes that visible, and keeps the command from creating the key again without an expiry.

    Invariant: `dates` has every key that has an expiry and is not stale. It may also have a key that is gone without a
    DEL, such as an emptied list. The next command then fails its check, which only costs a copy.
    """

    def __init__(self, dates: Dates, shift_ms: int) -> None:
        # By the names in the target.
        self.dates = dates
        self.shift_ms = shift_ms

    def guard(self, args: list[bytes], names: list[Name]) -> Guarded | None:
        """Record a command on some keys of one database. Return None if its effect on an expiry is not known."""
        before = {name.key: self.dates.get(name) for name in names}
        after, checked = dict(before), [key for key, date_ms in before.items() if date_ms]
        if args[0] == b"SET":
            # The source sends only a SET that has succeeded, so its conditions do not matter.
            match [word for word in map(bytes.upper, args[3:]) if word not in (b"NX", b"XX", b"GET")]:
                case []:
                    after[args[1]] = 0
                case [b"PXAT", date]:
                    after[args[1]] = shifted(int(date), self.shift_ms)
                case [b"KEEPTTL"]:
                    return Guarded([*_checks(checked), args[:3], *_settings(after)], len(checked))
                case _:
                    return None
            guarded = Guarded([[*args[:3], b"PXAT", b"%d" % after[args[1]]] if after[args[1]] else args[:3]], 0)
        elif args[0] == b"PEXPIREAT":
            after[args[1]] = shifted(max(1, int(args[2])), self.shift_ms)
            guarded = Guarded(_settings(after), 1)
        else:
            if args[0] in (b"RENAME", b"RENAMENX"):
                after = {args[1]: 0, args[2]: before[args[1]]}
            elif place := _CLEARING.get(args[0], int(args[0].endswith(b"STORE"))):
                after[args[place]] = 0
            checked = [] if args[0] in (b"DEL", b"UNLINK", b"MSET") else checked
            guarded = Guarded([*_checks(checked), args, *_settings(after, b"NX")], len(checked))
        for name in names:
            if after[name.key] != before[name.key]:
                self.dates.put(name, after[name.key])
        return guarded


def _checks(keys: list[bytes]) -> list[list[bytes]]:
    return [[b"EXISTS", key] for key in keys]


def _settings(dates: dict[bytes, int], *options: bytes) -> list[list[bytes]]:
    return [[b"PEXPIREAT", key, b"%d" % date_ms, *options] for key, date_ms in dates.items() if date_ms]
