"""Bugs that clients notice late or never: wrong derived state, wasted work, and some broken guarantees."""

from collections.abc import Callable

from quorate.base.datatypes.values import V
from quorate.kernel import NodeId, RequestKey
from quorate.lab.museum.bug import exhibit
from quorate.node.doors.resp.connection import Connection
from quorate.node.doors.resp.pipeline import Hook
from quorate.node.replication.reads import Reads
from quorate.node.replication.requests import ReadBatch
from quorate.node.store import Command, CommandSpec, Reply
from quorate.node.store.state.sessions import Sessions
from quorate.node.store.state.space import Space
from quorate.protocols.ordering import Entry
from quorate.protocols.raft import Leader, Raft
from quorate.protocols.raft.messages import AppendResult


@exhibit(
    name="quorum-of-a-truncated-configuration",
    story="""A follower truncates an uncommitted change of members from its log but still uses it to count votes.
This shows only if an election happens before the next change, with a quorum that is not a majority.""",
    source="Raft §6: a server uses the latest configuration in its log, also when that is an older one",
    layer="raft",
    caught_by=("invariant",),
    level="core",
    conditions={"has_operator": True, "operator_ms": 200, "node_count": 5},
    first_seed=4,
    seeds_max=50,
)
class QuorumOfATruncatedConfiguration(Raft):
    """Updates its configuration when the log grows, but not when it is truncated."""

    def _append_from_leader(self, entries: tuple[Entry, ...]) -> None:
        index, quorum = self.log.configuration_index, self.quorum
        super()._append_from_leader(entries)
        if self.log.configuration_index < index:
            self.quorum = quorum


@exhibit(
    name="answers-to-answers",
    story="""A leader answers a peer's acknowledgement at once, to send it the new commit index.
The peer acknowledges that message too. Every reply is correct, but two processors are busy forever.""",
    source="the storm of acknowledgements that TCP avoids by never acknowledging an acknowledgement",
    layer="raft",
    caught_by=("too costly",),
    level="core",
    conditions={"latency_ms": 15},
    seeds_max=5,
    is_slow=True,
)
class AnswersToAnswers(Raft):
    """Sends a message after every acknowledgement."""

    def _on_append_result(self, sender: NodeId, message: AppendResult) -> None:
        super()._on_append_result(sender, message)
        role = self.role
        if isinstance(role, Leader) and sender in role.progress:
            self._send_beat(role, sender, role.progress[sender], role.round)


@exhibit(
    name="changed-during-the-checkpoint",
    story="""A collection is modified in place while a checkpoint is being written, and the checkpoint includes
the change. Its content is newer than its index, so some changes are applied twice after a restart.""",
    source="copy on write, left out; Redis forks for this reason",
    layer="store",
    caught_by=("divergence",),
    level="loop",
    conditions={"has_chores": True, "checkpoint_entry_count": 15, "aims": {"crash after a checkpoint": 0.8}},
    first_seed=4,
    seeds_max=50,
)
class ChangedDuringTheCheckpoint(Space):
    """Does not copy collections before changing them."""

    def mutable(self, key: bytes, kind: type[V]) -> V:
        """Return the value of a key."""
        return self.value(key, kind)


@exhibit(
    name="read-after-its-end",
    story="""Reads check expiry against log time alone, which does not advance without writes.
An expired key can be read until the next write or tick.""",
    source="expiry that only a background task carries out",
    layer="replication",
    caught_by=("not linearizable",),
    first_seed=19,
    level="loop",
    conditions={"exercises": ("expiry",), "has_chores": False, "operations_per_second": 5},
    seeds_max=30,
)
class ReadAfterItsEnd(Reads):
    """Does not check the clock on reads."""

    def _serve(self, batch: ReadBatch, _wall_ms: int) -> bool:
        return super()._serve(batch, 0)


@exhibit(
    name="session-of-an-active-client-forgotten",
    story="""When the session table is full, the most recently active client is evicted first.
Its next retry is refused, or applied a second time.""",
    source="a cache that drops the wrong end; thesis §6.3 on expiring sessions",
    layer="store",
    caught_by=("applied twice", "not linearizable"),
    level="loop",
    conditions={"exercises": ("sessions",)},
    first_seed=3,
    seeds_max=20,
)
class SessionOfAnActiveClientForgotten(Sessions):
    """Evicts the most recently active clients."""

    def apply_once(self, key: RequestKey, run: Callable[[], Reply], store_format: int) -> Reply:
        """Move an active client to the front of the eviction order."""
        reply = super().apply_once(key, run, store_format)
        if key.client in self._last:
            self._last.move_to_end(key.client, last=False)
        return reply


@exhibit(
    name="pipelined-read-overtakes",
    story="""A read in a pipeline is answered at once although earlier writes are still waiting to be committed.
The client does not see its own write.""",
    source="Redis' promise that commands of one connection run in order",
    layer="doors",
    caught_by=("not linearizable", "node stopped"),
    level="loop",
    conditions={"exercises": ("pipeline",)},
    seeds_max=20,
)
class PipelinedReadOvertakes(Connection):
    """Ignores the requests in flight."""

    __slots__ = ()

    def issue(self, command: Command, spec: CommandSpec, hook: Hook | None = None) -> bool:
        """Send reads to the read path, even after unfinished writes."""
        if spec.is_write or not self.pipeline.has_writes:
            return super().issue(command, spec, hook)
        if not self.pipeline.begin(is_write=False, hook=hook):
            return False
        command.args[0] = spec.upper_name
        self._backend.read(command, self)
        return True
