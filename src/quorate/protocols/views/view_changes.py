"""The primary's part of a view: commitment, and the removal and readmission of replicas."""

from collections.abc import Iterable
from random import Random

from msgspec.structs import replace

from quorate.kernel import LogIndex, NodeId, Record, SetTimer
from quorate.kernel.errors import ConfigError
from quorate.protocols.ordering import (
    COMMAND,
    CONFIGURATION,
    CONFIGURATIONS,
    Configuration,
    Options,
    Promises,
    TransferLeadership,
    View,
)
from quorate.protocols.raft import AppendResult, Candidate, Leader, Progress, RaftConfig
from quorate.protocols.views.invariants import ViewChecker
from quorate.protocols.views.witnesses import Witnesses

REVIEW = "review"
"""Timer, once per election timeout: the primary decides which replicas are in sync."""


class ViewChanges(Witnesses):
    """Commits what all replicas of the view have, and changes the view when one fails or has caught up.

    Options: `witnesses` is their number; `write` is the smallest number of replicas in a view.
    """

    def __init__(self, config: RaftConfig, records: Iterable[Record], rng: Random) -> None:
        super().__init__(config, records, rng)
        # The replicas of the next view that this node writes.
        self._wanted: tuple[NodeId, ...] = ()
        # The peers that have answered since the last review, and each node's durable index at that review.
        self._heard: set[NodeId] = set()
        self._reviewed: dict[NodeId, LogIndex] = {}

    @classmethod
    def promises(cls, nodes: tuple[NodeId, ...], options: Options) -> Promises:
        """Return the claims for a view with all replicas."""
        witness_count, write = int(options["witnesses"]), int(options["write"])
        count = len(nodes) - witness_count
        if witness_count < 0 or (witness_count and count < 2):
            raise ConfigError(
                f"witnesses must be between 0 and {max(0, len(nodes) - 2)} with {len(nodes)} nodes, got "
                f"{witness_count}: failover needs two nodes with data. Add a node, or use fewer witnesses"
            )
        if not 1 <= write <= count:
            raise ConfigError(f"write must be between 1 and {count}, the number of nodes with data, got {write}")
        return replace(
            super().promises(nodes, options),
            crash_count=min((len(nodes) - 1) // 2, count - write),
            copy_count=count,
            write_message_count=2 * (count - 1),
            witness_count=witness_count,
            has_views=True,
        )

    @classmethod
    def checker(cls) -> ViewChecker:
        """Return a check of the invariants."""
        return ViewChecker()

    @property
    def _data_voters(self) -> list[NodeId]:
        return [node for node in self.configuration.voters if node not in self.witnesses]

    # Commitment.

    def _replicated_index(self, role: Leader) -> LogIndex:
        """Return the last index that all replicas of the view have; 0 until the view is in force."""
        view, matches = self.view, self._matches(role)
        reached = min([matches[node] for node in view.replicas])
        if view.index <= self.commit_index or (view.index <= reached and self._is_approved(view, matches)):
            return reached
        return LogIndex(0)

    def _is_approved(self, view: View, matches: dict[NodeId, LogIndex]) -> bool:
        """Return whether a majority has the view, so that no node outside of it can be elected."""
        return view.index <= self.quorum.commit_index(matches)

    # Writing views.

    def _become_leader(self) -> None:
        role, view = self.role, self.view
        assert isinstance(role, Candidate), "only a candidate can become leader"
        # The silence of the last primary caused this election, so the first view does not wait for it.
        is_silent = view.epoch > 0 and not role.is_transfer and view.replicas[0] not in role.votes
        self._wanted = view.replicas[1:] if is_silent else view.replicas
        self._heard, self._reviewed = set(), {}
        super()._become_leader()
        self._emit(SetTimer(REVIEW, self.config.election_timeout))

    def _append_own(self, role: Leader, kind: int, payloads: tuple[bytes, ...]) -> None:
        """Add a new view to the first entry of a term, and to every change of voters."""
        if kind != COMMAND:
            configuration = CONFIGURATIONS.decode(payloads[0]) if kind == CONFIGURATION else self.configuration
            view = self._next_view(configuration)
            kind, payloads = CONFIGURATION, (CONFIGURATIONS.encode(replace(configuration, view=view)),)
        super()._append_own(role, kind, payloads)

    def _next_view(self, configuration: Configuration) -> View:
        """Return a view of this node and the wanted replicas, filled up to the size `write`."""
        witnesses = self.witnesses
        # A new node takes the place of a removed witness. Only a new id is sure to have no entries.
        vacant_count = int(self.options["witnesses"]) - sum(node in configuration.members for node in witnesses)
        newest = max(*witnesses, *self.configuration.members, 0)
        witnesses += tuple(node for node in configuration.members if node > newest)[: max(0, vacant_count)]
        wanted = (self.node, *self._wanted)
        ranked = dict.fromkeys((*wanted, *self.view.replicas, *configuration.voters))
        able = [node for node in ranked if node in configuration.voters and node not in witnesses]
        count = max(int(self.options["write"]), sum(node in wanted for node in able))
        return View(self.term, LogIndex(self.log.last_index + 1), tuple(able[:count]), witnesses)

    def _why_not_reconfigure(self, wanted: Configuration) -> str:
        if reason := super()._why_not_reconfigure(wanted):
            return reason
        if self.node not in wanted.voters:
            return "the primary cannot remove itself; transfer leadership first"
        if len(self._next_view(wanted).replicas) < int(self.options["write"]):
            return f"fewer than write = {self.options['write']} nodes with data would remain; add a node first"
        return ""

    def _on_transfer_leadership(self, call: TransferLeadership) -> None:
        if call.to in self.view.replicas:
            super()._on_transfer_leadership(call)
        else:
            self._refuse(call.token, f"node {call.to} is not a replica that is in sync")

    # Reviews.

    def _note_result(self, role: Leader, sender: NodeId, progress: Progress, message: AppendResult) -> bool:
        self._heard.add(sender)
        return super()._note_result(role, sender, progress, message)

    def _on_timer(self, timer: str) -> None:
        role = self.role
        if timer != REVIEW or not isinstance(role, Leader):
            super()._on_timer(timer)
            return
        matches = self._matches(role)
        # A primary that can send but not receive must not exclude the replicas that could replace it.
        if self.quorum.has((self.node, *self._heard)) and role.transfer is None:
            self._review(role, matches)
        self._heard, self._reviewed = set(), matches
        self._emit(SetTimer(REVIEW, self.config.election_timeout))

    def _review(self, role: Leader, matches: dict[NodeId, LogIndex]) -> None:
        """Remove replicas that are silent or make no progress; add those that have caught up, at the end."""
        view, due_index = self.view, self._reviewed.get(self.node, 0)
        backups = view.replicas[1:]
        silent = [node for node in backups if node not in self._heard]
        stuck = [node for node in backups if self._reviewed.get(node) == matches[node] < due_index]
        excluded = self._exclude(silent, stuck)
        ready = [
            node
            for node in self._data_voters
            if node in self._heard and node not in backups and max(due_index, view.index) <= matches[node]
        ]
        self._wanted = tuple(node for node in (*backups, *ready) if node not in excluded)
        if self._next_view(self.configuration).replicas != view.replicas:
            self._append_own(role, CONFIGURATION, (CONFIGURATIONS.encode(self.configuration),))
            self._replicate(role)

    def _exclude(self, silent: list[NodeId], stuck: list[NodeId]) -> list[NodeId]:
        """Return the nodes that the next view leaves out."""
        return silent + stuck
