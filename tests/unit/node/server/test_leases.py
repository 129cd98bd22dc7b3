"""The leader measures leases: it ends those that were not renewed, and no others."""

from types import SimpleNamespace
from typing import Any

from quorate.kernel import LogIndex, seconds
from quorate.node.server.leases import Leases
from quorate.node.store import Command, KeyValueStore, Limits, MemoryBase

SYSTEM_DB = 16


class Cluster:
    """A state machine, a clock and a group that only notes what is proposed."""

    def __init__(self) -> None:
        self.state = KeyValueStore(MemoryBase(), Limits(database_count=17, system_database=SYSTEM_DB))
        self.now = 0
        self.proposed: list[Command] = []
        self.group = SimpleNamespace(
            is_leader=True, epoch=1, epoch_start_index=0, write=lambda command, _answer: self.proposed.append(command)
        )
        clock: Any = SimpleNamespace(now=lambda: self.now)
        group: Any = self.group
        self.leases = Leases(clock, group, self.state)

    def apply(self, *commands: Command) -> None:
        self.state.apply(LogIndex(self.state.applied_index + 1), 1, list(commands))

    def take(self, lease_ms: int = 1000) -> None:
        self.apply(Command(0, [b"QUORATE.TAKE", b"lock", b"ann", b"%d" % lease_ms]))

    def at(self, time_s: float) -> int:
        """Look at this time; return how many ends were proposed."""
        self.now = seconds(time_s)
        self.proposed.clear()
        self.leases.look()
        return len(self.proposed)


def test_a_lease_ends_when_it_was_not_renewed_in_time() -> None:
    """A renewal moves the end; what was released does not end again."""
    cluster = Cluster()
    cluster.take()
    assert [cluster.at(0), cluster.at(0.9)] == [0, 0]
    cluster.take()
    assert [cluster.at(0.95), cluster.at(1.9), cluster.at(1.96)] == [0, 0, 1]
    cluster.apply(*cluster.proposed)
    assert cluster.state.query(Command(0, [b"QUORATE.HOLDERS", b"lock"]), 1) == []
    assert cluster.at(100) == 0


def test_an_end_that_was_refused_is_proposed_again() -> None:
    """A full disk or an overload must not keep a lock forever."""
    cluster = Cluster()
    cluster.take()
    cluster.at(0)
    assert [cluster.at(1), cluster.at(1.5), cluster.at(2)] == [1, 0, 1]


def test_a_new_leader_gives_every_holder_a_full_lease() -> None:
    """It does not know when they renewed. What ended while it followed is forgotten."""
    cluster = Cluster()
    cluster.take()
    cluster.at(0)
    cluster.group.is_leader = False
    assert cluster.at(50) == 0
    cluster.group.is_leader, cluster.group.epoch = True, 3
    assert [cluster.at(60), cluster.at(60.9), cluster.at(61)] == [0, 0, 1]

    cluster.group.is_leader = False
    cluster.at(62)
    cluster.apply(Command(0, [b"QUORATE.RELEASE", b"lock", b"ann"]))
    cluster.at(63)
    cluster.group.is_leader, cluster.group.epoch = True, 5
    assert [cluster.at(64), cluster.at(99)] == [0, 0]
