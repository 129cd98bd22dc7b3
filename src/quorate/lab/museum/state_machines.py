"""Bugs that make a state machine depend on more than the log."""

from collections.abc import Callable, Sequence

from quorate.kernel import LogIndex, RequestKey
from quorate.lab.museum.bug import exhibit
from quorate.server import Replica
from quorate.storage import Base
from quorate.store import Command, KeyValueStore, Reply
from quorate.store.random_stream import Stream
from quorate.store.state.sessions import Sessions

RESTARTS = {
    "aims": {"crash a proposing leader": 0.3, "cut the power of a follower that takes entries": 0.3},
    "checkpoint_entry_count": 20,
    "has_chores": True,
}


@exhibit(
    name="double-apply-after-restart",
    story="""A checkpoint records an index that is slightly behind its content.
After a restart the entries in between are applied again.""",
    source="thesis §6.3; any snapshot whose index is taken before its content",
    layer="store",
    caught_by=("divergence", "not linearizable"),
    level="loop",
    conditions=RESTARTS | {"trailing_entry_count": 20},
    first_seed=27,
    seeds_max=100,
)
class DoubleApplyAfterRestart(KeyValueStore):
    """Records an index that is two entries too low."""

    def _begin(self, base: Base) -> None:
        super()._begin(base)
        self.applied_index = LogIndex(max(0, self.applied_index - 2))


@exhibit(
    name="apply-by-the-local-clock",
    story="""A replica expires keys by its own clock when it applies an entry, not by the time in the entry.
Replicas disagree about which keys exist, and commands that depend on it have different effects.""",
    source="Schneider 1990: a state machine is a function of its commands",
    layer="store",
    caught_by=("divergence",),
    level="loop",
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


@exhibit(
    name="chance-in-apply",
    story="""A random command (SPOP) uses the process's generator instead of one that is derived from the log.
Each replica removes a different member.""",
    source="Schneider 1990; Redis replicates SPOP as SREM for this reason",
    layer="store",
    caught_by=("divergence",),
    first_seed=14,
    level="loop",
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


@exhibit(
    name="snapshot-forgets-sessions",
    story="""A snapshot contains the keys, but not the table of each client's last request.
After it is installed, a retried request is applied a second time.""",
    source="thesis §6.3: the table of sessions is part of the snapshot",
    layer="store",
    caught_by=("divergence", "not linearizable"),
    level="loop",
    conditions=RESTARTS | {"worker_count": 6},
    first_seed=3,
    seeds_max=60,
)
class SnapshotForgetsSessions(Sessions):
    """Omits the session table."""

    def dump(self) -> list[tuple[int, int, Reply]]:
        """Return nothing."""
        return []


@exhibit(
    name="no-session-check",
    story="""Request numbers are sent with the commands, but never checked.
If a client retries after a timeout, its command is applied twice.""",
    source="thesis §6.3: exactly once needs the state machine's help",
    layer="store",
    caught_by=("not linearizable",),
    level="loop",
    conditions=RESTARTS | {"worker_count": 6},
    first_seed=8,
    seeds_max=40,
)
class NoSessionCheck(Sessions):
    """Applies every request."""

    def apply_once(self, key: RequestKey, run: Callable[[], Reply], store_format: int) -> Reply:
        """Apply the request."""
        return run()


@exhibit(
    name="checkpoint-without-expiry",
    story="""A checkpoint stores the values of keys, but not their expiry times.
After a restart, keys that should expire stay, on this replica only.""",
    source="an index that is derived in memory and not rebuilt",
    layer="store",
    caught_by=("divergence",),
    level="loop",
    conditions=RESTARTS,
    first_seed=3,
    seeds_max=40,
)
class CheckpointWithoutExpiry(KeyValueStore):
    """Starts with an empty expiry index."""

    def _begin(self, base: Base) -> None:
        super()._begin(base)
        self.expiries.unread = None


@exhibit(
    name="versions-restart",
    story="""The counter of versions is kept in memory only.
After a restart a replica reuses versions, and a compare-and-set succeeds that must fail.""",
    source="the ABA problem",
    layer="store",
    caught_by=("divergence",),
    level="loop",
    conditions=RESTARTS,
    seeds_max=15,
)
class VersionsBeginAnew(KeyValueStore):
    """Restarts the counter at zero."""

    def _begin(self, base: Base) -> None:
        super()._begin(base)
        self.revision = 0
