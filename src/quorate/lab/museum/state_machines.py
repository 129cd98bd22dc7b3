"""Bugs that make a state machine depend on more than the log."""

from collections.abc import Callable, Sequence
from functools import partial

from quorate.kernel import LogIndex, RequestKey
from quorate.lab.museum.bug import exhibit
from quorate.node.server import Replica
from quorate.node.storage import Base
from quorate.node.store import Command, KeyValueStore, Reply
from quorate.node.store.random_stream import Stream
from quorate.node.store.state.sessions import Sessions

_exhibit = partial(exhibit, layer="store", level="loop", caught_by=("divergence",))

RESTARTS = {
    "aims": {"crash a proposing leader": 0.3, "cut the power of a follower that takes entries": 0.3},
    "checkpoint_entry_count": 20,
    "has_chores": True,
}


@_exhibit(
    name="double-apply-after-restart",
    story="""A checkpoint records an index that is slightly behind its content.
After a restart the entries in between are applied again.""",
    source="thesis §6.3; any snapshot whose index is taken before its content",
    caught_by=("divergence", "not linearizable"),
    conditions=RESTARTS | {"trailing_entry_count": 20},
    first_seed=27,
    seeds_max=100,
)
class DoubleApplyAfterRestart(KeyValueStore):
    """Records an index that is two entries too low."""

    def _begin(self, base: Base) -> None:
        super()._begin(base)
        self.applied_index = LogIndex(max(0, self.applied_index - 2))


@_exhibit(
    name="apply-by-the-local-clock",
    story="""A replica expires keys by its own clock when it applies an entry, not by the time in the entry.
Replicas disagree about which keys exist, and commands that depend on it have different effects.""",
    source="Schneider 1990: a state machine is a function of its commands",
    conditions={"has_chores": True},
    seeds_max=10,
)
class ApplyByTheLocalClock(Replica):
    """Uses its own clock."""

    def make_state(self, base: Base) -> KeyValueStore:
        """Return a state that reads the local clock."""
        state = super().make_state(base)
        inner, clock = state.apply, self.context.env.clock

        def apply(index: LogIndex, time_ms: int, commands: Sequence[Command]) -> list[Reply]:
            return inner(index, clock.wall_ns() // 1_000_000 if time_ms else time_ms, commands)

        state.apply = apply  # type: ignore[method-assign]
        return state


@_exhibit(
    name="chance-in-apply",
    story="""A random command (SPOP) uses the process's generator instead of one that is derived from the log.
Each replica removes a different member.""",
    source="Schneider 1990; Redis replicates SPOP as SREM for this reason",
    first_seed=14,
    conditions={"has_chores": True},
    seeds_max=60,
)
class ChanceInApply(Replica):
    """Uses a random generator of the process."""

    def make_state(self, base: Base) -> KeyValueStore:
        """Return a state with a random generator that other replicas do not share."""
        state = super().make_state(base)
        # Seeded by the node's stream, so that a run with the bug is reproducible.
        rng = self.context.env.rng
        state.stream = lambda: Stream(rng.getrandbits(64))  # type: ignore[method-assign]
        return state


@_exhibit(
    name="snapshot-forgets-sessions",
    story="""A snapshot contains the keys, but not the table of each client's last request.
After it is installed, a retried request is applied a second time.""",
    source="thesis §6.3: the table of sessions is part of the snapshot",
    caught_by=("divergence", "not linearizable"),
    conditions=RESTARTS | {"worker_count": 6},
    first_seed=3,
    seeds_max=60,
)
class SnapshotForgetsSessions(Sessions):
    """Omits the session table."""

    def dump(self) -> list[tuple[int, int, Reply]]:
        """Return nothing."""
        return []


@_exhibit(
    name="no-session-check",
    story="""Request numbers are sent with the commands, but never checked.
If a client retries after a timeout, its command is applied twice.""",
    source="thesis §6.3: exactly once needs the state machine's help",
    caught_by=("not linearizable",),
    conditions=RESTARTS | {"worker_count": 6},
    first_seed=8,
    seeds_max=40,
)
class NoSessionCheck(Sessions):
    """Applies every request."""

    def apply_once(self, key: RequestKey, run: Callable[[], Reply], store_format: int) -> Reply:
        """Apply the request."""
        return run()


@_exhibit(
    name="checkpoint-without-expiry",
    story="""A checkpoint stores the values of keys, but not their expiry times.
After a restart, keys that should expire stay, on this replica only.""",
    source="an index that is derived in memory and not rebuilt",
    conditions=RESTARTS,
    first_seed=3,
    seeds_max=40,
)
class CheckpointWithoutExpiry(KeyValueStore):
    """Starts with an empty expiry index."""

    def _begin(self, base: Base) -> None:
        super()._begin(base)
        self.expiries.unread = None


@_exhibit(
    name="versions-restart",
    story="""The counter of versions is kept in memory only.
After a restart a replica reuses versions, and a compare-and-set succeeds that must fail.""",
    source="the ABA problem",
    conditions=RESTARTS,
    seeds_max=15,
)
class VersionsBeginAnew(KeyValueStore):
    """Restarts the counter at zero."""

    def _begin(self, base: Base) -> None:
        super()._begin(base)
        self.revision = 0
