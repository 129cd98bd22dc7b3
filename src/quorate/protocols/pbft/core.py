"""The machine of PBFT: the three phases (§4.2) and view changes (§4.4)."""

from collections import defaultdict
from collections.abc import Callable, Sequence
from random import Random
from typing import Any, Final

import msgspec

from quorate.base.crypto import Certificate, Signed, digest_of, quorum_of, tolerated_by
from quorate.kernel import CancelTimer, Duration, NodeId, Record, Send, SetTimer
from quorate.protocols.byzantine import Block, Checkpoint, Commit, Decided, Ledger, Request, Status
from quorate.protocols.ordering import InvariantBroken, Options, Promises, Settings
from quorate.protocols.pbft.messages import (
    MESSAGES,
    RECORDS,
    Accepted,
    NewView,
    Prepare,
    Prepared,
    PrePrepare,
    Stored,
    ViewChange,
    ViewEntered,
    ViewRequested,
)

_EMPTY_DIGEST: Final = digest_of(())
# Further requests wait and share the signatures of one block.
_INFLIGHT_BLOCK_COUNT_MAX: Final = 2
_DOUBLING_COUNT_MAX: Final = 3


class Slot(msgspec.Struct):
    """What a node knows about one sequence number."""

    # Durable: this node's newest vote, its newest certificate, and blocks by digest.
    accepted: Prepare | None = None
    prepared: Certificate[Prepare] | None = None
    blocks: dict[bytes, Block] = {}
    # The vote of each member with the highest view.
    prepares: dict[NodeId, Signed[Prepare]] = {}
    commits: dict[NodeId, Signed[Commit]] = {}


class PBFT(Ledger):
    """One node of PBFT; see the package."""

    MESSAGES = MESSAGES
    RECORDS = RECORDS
    VOTES = (ViewRequested, ViewEntered, Prepared)

    def __init__(self, settings: Settings, records: Sequence[Record], rng: Random) -> None:
        self.view = 0
        # False from this node's ViewChange until the NewView.
        self.is_active = True
        self.slots: defaultdict[int, Slot] = defaultdict(Slot)
        self._new_view: Signed[NewView] | None = None
        self._changes: dict[NodeId, Signed[ViewChange]] = {}
        # In this view: the highest accepted sequence number, and the last request of each member that it proposed.
        self._last_sequence = 0
        self._proposed: dict[NodeId, int] = {}
        # What the view timer waits for: a view, and in an active one also a request. Empty: it is not running.
        self._awaited: tuple[int, ...] = ()
        self._doubling_count = 0
        super().__init__(settings, records, rng)

    @classmethod
    def promises(cls, nodes: tuple[NodeId, ...], options: Options, /) -> Promises:
        """Return the claims: three delays and 2n(n-1) messages, also for a read."""
        faulty_count, message_count = cls.tolerated(nodes, options), 2 * len(nodes) * (len(nodes) - 1)
        return Promises(
            crash_count=faulty_count,
            byzantine_count=faulty_count,
            copy_count=quorum_of(len(nodes)),
            write_delay_count=3,
            write_message_count=message_count,
            read_delay_count=3,
            read_message_count=message_count,
            sync_count=4,
            is_forwarding=False,
        )

    @classmethod
    def checker(cls) -> Callable[[Sequence["PBFT"]], None]:
        """Return the check that no view prepares another block than the one that was decided before (§4.5.1)."""
        decided: dict[int, Commit] = {}
        checked: dict[NodeId, int] = {}

        def check(machines: Sequence[PBFT]) -> None:
            for machine in machines:
                if checked.get(machine.node) == machine.executed.sequence:
                    continue
                checked[machine.node] = machine.executed.sequence
                if last := machine.blocks.get(machine.executed.sequence):
                    decided.setdefault(machine.executed.sequence, last.certificate.statement)
                for sequence, slot in machine.slots.items():
                    if slot.prepared and (commit := decided.get(sequence)):
                        prepare = slot.prepared.statement
                        if prepare.digest != commit.digest and prepare.view >= commit.view:
                            raise InvariantBroken(
                                f"agreement: block {sequence} was decided in view {commit.view}, but node "
                                f"{machine.node} has prepared another one in view {prepare.view}"
                            )

        return check

    def primary_of(self, view: int) -> NodeId:
        """Return the primary of a view."""
        return self.members[view % len(self.members)]

    @property
    def role_name(self) -> str:
        """`leader` for the primary, `backup`, or `candidate` between two views."""
        if not self.is_active:
            return "candidate"
        return "leader" if self.primary_of(self.view) == self.node else "backup"

    # -- records --------

    def _apply(self, record: Record) -> None:
        match record:
            case Stored(sequence, digest, block):
                self.slots[sequence].blocks[digest] = block
            case Accepted(prepare):
                self.slots[prepare.sequence].accepted = prepare
                if prepare.view == self.view:
                    self._last_sequence = max(self._last_sequence, prepare.sequence)
            case Prepared(certificate):
                self.slots[certificate.statement.sequence].prepared = certificate
            case ViewRequested(view):
                self.view, self.is_active = view, False
            case ViewEntered(new_view):
                self.view, self.is_active, self._new_view = new_view.statement.view, True, new_view
                self._last_sequence, self._proposed = 0, {}
                for prepare in self._carried_over(new_view.statement):
                    self._apply(Accepted(prepare))
            case _:
                stable = self.stable
                super()._apply(record)
                if self.stable is not stable:
                    for sequence in [at for at in self.slots if at <= self.stable.statement.sequence]:
                        del self.slots[sequence]

    def recovery_records(self) -> tuple[Record, ...]:
        """Return the durable state as records."""
        records = list(super().recovery_records())
        if self._new_view:
            records.append(ViewEntered(self._new_view))
        if not self.is_active:
            records.append(ViewRequested(self.view))
        for sequence, slot in self.slots.items():
            if self._is_undecided(sequence):
                records += [Stored(sequence, *pair) for pair in slot.blocks.items()]
            if slot.accepted:
                records.append(Accepted(slot.accepted))
            if slot.prepared:
                records.append(Prepared(slot.prepared))
        return tuple(records)

    # -- events --------

    def _on_started(self) -> None:
        super()._on_started()
        if self.is_active:
            self._vote_in_view()
        else:
            self._send_view_change()

    def _on_signed(self, sender: NodeId, signed: Signed[Any]) -> None:
        match signed.statement:
            case Prepare() | Commit():
                self._take_vote(signed)
            case ViewChange():
                self._take_view_change(signed)
            case NewView():
                self._take_new_view(signed)
            case _:
                super()._on_signed(sender, signed)

    def _advance(self) -> None:
        if self.pending and self.role_name == "leader":
            self._pre_prepare()
        self._watch()

    def _submit(self, request: Signed[Request]) -> None:
        if not self.is_active:
            self._broadcast(request)
        elif self.role_name == "backup":
            self._emit(Send(self.primary_of(self.view), request))

    def _repeat(self, peer: NodeId, status: Status) -> None:
        if self._new_view and status.next_view <= self._new_view.statement.view:
            self._emit(Send(peer, self._new_view))
        if not self.is_active:
            self._emit(Send(peer, self._changes[self.node]))
        for sequence, slot in self.slots.items():
            prepare = slot.prepares.get(self.node)
            if prepare and prepare.statement.view == self.view and sequence > status.sequence:
                block = slot.blocks.get(prepare.statement.digest)
                lacks_block = self.role_name == "leader" and not self._has_voted(peer, slot.prepares, self.view)
                self._emit(Send(peer, PrePrepare(prepare, block) if block and lacks_block else prepare))
                if self.node in slot.commits:
                    self._emit(Send(peer, slot.commits[self.node]))

    # -- the three phases --------

    def _is_in_window(self, sequence: int) -> bool:
        return 0 < sequence - self.stable.statement.sequence <= self.window

    @staticmethod
    def _has_voted(member: NodeId, votes: dict[NodeId, Signed[Any]], view: int) -> bool:
        return member in votes and votes[member].statement.view >= view

    def _pre_prepare(self) -> None:
        sequence = max(self._last_sequence, self.executed.sequence, self.stable.statement.sequence) + 1
        block = tuple([one for one in self.pending.values() if one.statement.number != self._proposed.get(one.signer)])
        if block and sequence <= self.executed.sequence + _INFLIGHT_BLOCK_COUNT_MAX and self._is_in_window(sequence):
            self._proposed |= {request.signer: request.statement.number for request in block}
            self._broadcast(PrePrepare(self._accept(Prepare(self.view, sequence, digest_of(block)), block), block))

    def _on_pre_prepare(self, _sender: NodeId, message: PrePrepare) -> None:
        vote, prepare, block = message.vote, message.vote.statement, message.block
        if not self._is_in_window(prepare.sequence) or vote.signer != self.primary_of(prepare.view):
            return
        slot = self.slots[prepare.sequence]
        can_accept = self._can_accept(prepare, slot)
        if not can_accept and slot.blocks:
            self._take_vote(vote)
        elif self.signer.is_authentic(vote) and prepare.digest == digest_of(block) and self._is_block(block):
            if can_accept:
                self._broadcast(self._accept(prepare, block))
            else:  # a node outside the view does not vote, but still learns what the others decide
                self._record(Stored(prepare.sequence, prepare.digest, block))
            for request in block:
                self._add_request(request)
            if not self._has_voted(vote.signer, slot.prepares, prepare.view):
                slot.prepares[vote.signer] = vote
            self._count_votes(slot)

    def _can_accept(self, prepare: Prepare, slot: Slot) -> bool:
        is_first = slot.accepted is None or slot.accepted.view < self.view
        return self.is_active and prepare.view == self.view and is_first

    def _accept(self, prepare: Prepare, block: Block) -> Signed[Prepare]:
        self._record(Stored(prepare.sequence, prepare.digest, block), Accepted(prepare))
        vote = self.slots[prepare.sequence].prepares[self.node] = self.signer.sign(prepare)
        return vote

    def _take_vote(self, vote: Signed[Any]) -> None:
        view, sequence = vote.statement.view, vote.statement.sequence
        if not self._is_in_window(sequence) or vote.signer == self.node:
            return
        slot = self.slots[sequence]
        votes: dict[NodeId, Signed[Any]]
        # Votes beyond a quorum are dropped before their signatures cost any time.
        if isinstance(vote.statement, Prepare):
            votes, is_needed = slot.prepares, view >= self.view and not self._has_voted(self.node, slot.commits, view)
        else:
            votes, is_needed = slot.commits, self._is_undecided(sequence)
        if is_needed and not self._has_voted(vote.signer, votes, view) and self.signer.is_authentic(vote):
            votes[vote.signer] = vote
            self._count_votes(slot)

    def _count_votes(self, slot: Slot) -> None:
        prepare = slot.accepted
        if prepare and prepare.view == self.view and not self._has_voted(self.node, slot.commits, self.view):
            if prepared := self.signer.certify(prepare, slot.prepares.values()):
                self._record(Prepared(prepared))
            if slot.prepared and slot.prepared.statement == prepare:
                slot.commits[self.node] = self.signer.sign(Commit(self.view, prepare.sequence, prepare.digest))
                self._broadcast(slot.commits[self.node])
        if len(slot.commits) < self.signer.quorum:
            return
        for commit in dict.fromkeys(vote.statement for vote in slot.commits.values()):
            # A node without the block gets it as `Decided`: f+1 honest nodes have stored it.
            block = () if commit.digest == _EMPTY_DIGEST else slot.blocks.get(commit.digest)
            certificate = self.signer.certify(commit, slot.commits.values())
            if certificate and block is not None and self._is_undecided(commit.sequence):
                self._decide(Decided(certificate, block))

    def _vote_in_view(self) -> None:
        """Vote for the blocks that this node has accepted through a NewView, or before a restart."""
        for sequence, slot in list(self.slots.items()):
            if slot.accepted and slot.accepted.view == self.view and self._is_in_window(sequence):
                slot.prepares[self.node] = self.signer.sign(slot.accepted)
                self._broadcast(slot.prepares[self.node])
                self._count_votes(slot)

    # -- view changes --------

    def _next_view(self) -> int:
        return self.view + self.is_active

    def _watch(self) -> None:
        """Run the timer for the oldest request, so that the primary cannot ignore a member; or for the new view."""
        awaited: tuple[int, ...] = ()
        if not self.is_active:
            # §4.5.2: a node that is alone waits without a timer, so that it does not run ahead.
            if sum(change.statement.view >= self.view for change in self._changes.values()) >= self.signer.quorum:
                awaited = (self.view,)
        elif self.pending and self.executed.sequence >= self.stable.statement.sequence:
            oldest = next(iter(self.pending.values()))
            awaited = (self.view, oldest.signer, oldest.statement.number)
        if awaited != self._awaited:
            self._awaited = awaited
            timeout = Duration(2 * self.settings.election_timeout << self._doubling_count)
            self._emit(SetTimer("view", timeout) if awaited else CancelTimer("view"))

    def _on_timer(self, timer: str) -> None:
        if timer != "view":
            super()._on_timer(timer)
        elif self._awaited:
            self._doubling_count = min(self._doubling_count + 1, _DOUBLING_COUNT_MAX)
            self._request_view(self.view + 1)

    def _stabilize(self, certificate: Certificate[Checkpoint]) -> None:
        if certificate.statement.sequence > self.stable.statement.sequence:
            self._doubling_count = max(self._doubling_count - 1, 0)
        super()._stabilize(certificate)

    def _request_view(self, view: int) -> None:
        assert view > self.view, "views only grow"
        self._record(ViewRequested(view))
        self._send_view_change()
        self._start_view()

    def _send_view_change(self) -> None:
        self._changes[self.node] = self.signer.sign(ViewChange(self.view, self.stable, self._certificates()))
        self._broadcast(self._changes[self.node])

    def _certificates(self) -> tuple[Certificate[Prepare], ...]:
        return tuple(slot.prepared for _, slot in sorted(self.slots.items()) if slot.prepared)

    def _is_view_change(self, signed: Signed[ViewChange]) -> bool:
        change, start = signed.statement, signed.statement.stable.statement.sequence
        return signed == self._changes.get(signed.signer) or (
            len(change.prepared) <= self.window
            and all(0 < one.statement.sequence - start <= self.window for one in change.prepared)
            and all(one.statement.view < change.view for one in change.prepared)
            and self.signer.is_authentic(signed)
            and (change.stable == self.genesis or self.signer.is_certified(change.stable))
            and all(map(self.signer.is_certified, change.prepared))
        )

    def _take_view_change(self, signed: Signed[ViewChange]) -> None:
        view = signed.statement.view
        is_new = view >= self._next_view() and not self._has_voted(signed.signer, self._changes, view)
        if is_new and self._is_view_change(signed):
            self._changes[signed.signer] = signed
            later = sorted(one.statement.view for one in self._changes.values() if one.statement.view > self.view)
            if len(later) > tolerated_by(len(self.members)):  # §4.5.2: one of them is honest
                self._request_view(later[0])
            else:
                self._start_view()

    def _start_view(self) -> None:
        changes = tuple(one for _, one in sorted(self._changes.items()) if one.statement.view == self.view)
        if not self.is_active and self.primary_of(self.view) == self.node and len(changes) >= self.signer.quorum:
            self._enter(self.signer.sign(NewView(self.view, changes)))

    def _take_new_view(self, signed: Signed[NewView]) -> None:
        view, changes = signed.statement.view, signed.statement.changes
        if (
            view >= self._next_view()
            and signed.signer == self.primary_of(view)
            and len({change.signer for change in changes}) == len(changes) >= self.signer.quorum
            and self.signer.is_authentic(signed)
            and all(change.statement.view == view and self._is_view_change(change) for change in changes)
        ):
            self._enter(signed)

    def _enter(self, new_view: Signed[NewView]) -> None:
        # First the checkpoint: the primary must not use the sequence numbers before it again.
        for change in new_view.statement.changes:
            self._stabilize(change.statement.stable)
        self._record(ViewEntered(new_view))
        if self.role_name == "leader":
            self._broadcast(new_view)
        if self.node in self.pending:
            self._submit(self.pending[self.node])
        self._vote_in_view()

    def _carried_over(self, new_view: NewView) -> list[Prepare]:
        """Return the set O of §4.4: for each sequence number the newest prepared block, and empty blocks in gaps."""
        prepared = [one.statement for change in new_view.changes for one in change.statement.prepared]
        digests = {one.sequence: one.digest for one in sorted(prepared, key=lambda one: one.view)}
        sequences = range(self.stable.statement.sequence + 1, max(digests, default=0) + 1)[-self.window :]
        return [Prepare(new_view.view, sequence, digests.get(sequence, _EMPTY_DIGEST)) for sequence in sequences]
