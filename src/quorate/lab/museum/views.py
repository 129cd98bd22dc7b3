"""Bugs of primary-backup, chain replication and CRAQ."""

from functools import partial

from quorate.kernel import LogIndex, NodeId, Send
from quorate.lab.museum.bug import exhibit
from quorate.node.replication import TentativeEntries
from quorate.protocols.ordering import Read, SnapshotMarker, View
from quorate.protocols.raft import Leader, RequestVote
from quorate.protocols.views import CRAQ, Chain, PrimaryBackup
from quorate.protocols.views.messages import Forward

_THREE = {"node_count": 3, "has_operator": False}
_BUSY = {**_THREE, "aims": {}, "worker_count": 12, "operations_per_second": 200}
_backup = partial(
    exhibit, layer="primary-backup", design="primary-backup", level="core", caught_by=("invariant",), conditions=_THREE
)
_chain = partial(
    exhibit, layer="chain", design="chain", level="core", caught_by=("not linearizable",), conditions=_BUSY
)


@_backup(
    name="stale-backup-promoted",
    first_seed=6,
    story="The witness votes for any backup, also for one that was removed from the view and has missed writes.",
    source="Kafka: unclean leader election (KIP-106)",
)
class StaleBackupPromoted(PrimaryBackup):
    """A witness ignores its view."""

    def _is_up_to_date(self, message: RequestVote) -> bool:
        return self.node in self.witnesses or super()._is_up_to_date(message)


@_backup(
    name="witness-forgets-the-view",
    first_seed=2,
    story="The witness keeps the view in memory. After a restart it helps to elect a backup that has missed writes.",
    source="Liskov et al. 1991 (Harp): views are on disk",
)
class WitnessForgets(PrimaryBackup):
    """Does not persist views."""

    def _keep(self, marker: SnapshotMarker) -> None:
        self.log.reset(marker)


@_backup(
    name="primary-continues-alone",
    story="The primary drops its backup without waiting for the witness, which can then still elect that backup.",
    source="Jepsen 2013, Kafka: the in-sync set shrinks to the leader",
)
class ContinuesAlone(PrimaryBackup):
    """Needs no majority for a view."""

    def _is_approved(self, _view: View, _matches: dict[NodeId, LogIndex]) -> bool:
        return True


@_backup(
    name="old-primary-keeps-its-writes",
    first_seed=4,
    story="An asynchronous primary returns as a backup. It repairs its log, but its state keeps the lost writes.",
    source="PostgreSQL: a former primary without pg_rewind",
    design="primary-backup:mode=async",
    level="loop",
    caught_by=("divergence",),
)
class KeepsItsWrites(TentativeEntries):
    """Does not return to the checkpoint."""

    def undo(self) -> None:
        """Resume with the state as it is."""
        self._reload = lambda: None
        super().undo()


@_chain(
    name="forwarded-before-the-sync",
    story="A node passes entries on while it writes them, so the tail commits entries that a predecessor can lose.",
    source="van Renesse & Schneider 2004: update propagation invariant",
    caught_by=("invariant",),
)
class ForwardsEarly(Chain):
    """Does not wait for its disk."""

    def _pass_on(self, message: Forward) -> None:
        self._emit(Send(self._neighbour(1), message, eager=True))


@_chain(
    name="removed-tail-serves-reads",
    first_seed=4,
    story="A tail that is cut off answers reads without a lease, while the shorter chain commits new writes.",
    source="3FS design notes: a node stops itself before the manager removes it",
)
class ServesWithoutLease(Chain):
    """A lease never ends."""

    def _is_serving(self) -> bool:
        return super()._is_serving() if isinstance(self.role, Leader) else self._expiry > 0


@_chain(
    name="dirty-key-read-locally",
    story="A node returns its committed version of a key that is being written. The tail already shows the new one.",
    source="Terrace & Freedman 2009, section 2.3: version queries",
    design="craq",
)
class ReadsDirtyKeys(CRAQ):
    """Treats every key as clean."""

    def _on_read(self, call: Read) -> None:
        super()._on_read(Read(call.token, is_clean=True))
