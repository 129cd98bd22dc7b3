"""The audit log on one node. It takes only the protocol's messages from peers: no forwarded batches, no snapshots."""

import asyncio
from functools import partial
from typing import Final

from quorate.base.common.audit import head_signer
from quorate.kernel import Codec, NodeId, Output
from quorate.kernel.errors import StorageError
from quorate.node.replication import Group, GroupConfig, Host, Kind, Vocabulary
from quorate.node.server.audit.state import AuditState, Change, parse
from quorate.node.server.config import AUDIT_GROUP
from quorate.node.server.journals import Journal
from quorate.node.server.part import Lanes, Part, PartContext
from quorate.node.server.raft_recovery import Mark
from quorate.node.server.routing.sequencer import Sequencers
from quorate.node.server.space import DISK_FULL
from quorate.node.storage import Base
from quorate.node.store import Answer, Caller, Command, NodeInfo, ReplyError
from quorate.protocols.byzantine import Ledger, SendBlocks, first_blocks
from quorate.protocols.ordering import AuthoredEntry, Committed, Compact, Configuration

_CHANGES: Final[Codec[list[Change]]] = Codec(list[Change])
_VOCABULARY: Final = Vocabulary(
    encode=_CHANGES.encode, decode=_CHANGES.decode, error=ReplyError, needs_log=object(), tick=bytes
)


class AuditPart(Part):
    """Connects the protocol's machine, the requests of clients and the state of the audit log."""

    name = "the audit log"
    host: Host

    def __init__(self, context: PartContext, base: Base) -> None:
        super().__init__(context, AUDIT_GROUP, base)
        config, env = context.config, context.env
        self.state = AuditState(
            base, head_signer(config.cluster, config.signing.public, env.node, config.signing.secret)
        )
        self._journal = Journal(context, AUDIT_GROUP)
        mark = Mark(0, Configuration(config.founders), has_log=True) if base.meta else None
        machine = self._journal.recover(mark, self.state.applied_index)
        assert isinstance(machine, Ledger), "the configuration was checked"
        machine.has_archive = True
        self.machine = machine
        limits = GroupConfig(
            request_timeout=config.request_timeout,
            read_retry_after=config.request_timeout,
            pending_count_max=config.limits.pending_count_max,
        )
        self.group = Group(
            env,
            context.turn,
            context.links,
            self.state,
            _VOCABULARY,
            group=AUDIT_GROUP,
            timings=context.timings,
            config=limits,
        )
        self.callers = self.group.callers
        self.group.on_failed = context.fail
        self.host = Host(
            env,
            machine,
            group=AUDIT_GROUP,
            messages=machine.MESSAGES,
            log=context.wal,
            links=context.links,
            on_output=self._on_output,
            on_persist=self._journal.note,
        )
        self.host.ask_for_turn = context.turn.ask
        self.group.attach(self.host)
        read = partial(self._route, Sequencers())
        self.lanes = Lanes(partial(self._route, Sequencers()), read, read)
        self._lock = asyncio.Lock()
        self._log_bytes = 0
        self._is_voting = False

    def start(self) -> None:
        """Start the machine."""
        self.host.start()

    def stop(self) -> None:
        """Fail pending requests and accept no more events."""
        self.group.stop()

    def end_turn(self) -> None:
        """Propose the requests of this turn."""
        self.group.end_turn()

    def peer_lost(self, peer: NodeId) -> None:
        """Do nothing: the peer's status shows what it has missed."""

    def adapt_to_space(self) -> None:
        """Refuse records while this node's disk is full. What peers report about their disks is not trusted."""
        self.group.write_refusal = ("DISKFULL", DISK_FULL) if self.context.wal.is_full else None

    def _route(self, sequencers: Sequencers, command: Command, caller: Caller) -> None:
        slot, parsed = sequencers.slot(command, caller), parse(command)
        if isinstance(parsed, bytes):
            self.group.write(parsed, slot)
        elif isinstance(parsed, ReplyError):
            slot.complete(parsed)
            slot.flush()
        else:
            self.group.read(command, slot)

    def _on_output(self, output: Output) -> None:
        if isinstance(output, SendBlocks):
            self._send_blocks(output)
            return
        if isinstance(output, Committed):
            self.state.authors |= {one.index: one.author for one in output.entries if isinstance(one, AuthoredEntry)}
            self._log_bytes += sum(len(entry.payload) for entry in output.entries)
        self.group.on_output(output)

    def _send_blocks(self, output: SendBlocks) -> None:
        try:
            for decided in first_blocks(map(self.state.block, output.sequences)):
                payload = AUDIT_GROUP.to_bytes(4) + self.machine.MESSAGES.encode(decided)
                self.context.links.send(output.to, Kind.MESSAGE, payload)
        except StorageError as cause:
            self.context.fail(cause)

    def look(self) -> None:
        """Sign the next head. Signatures go through the log, so every node can serve proofs."""
        if not self._is_voting and (vote := self.state.missing_vote()):
            self._is_voting = True
            self.group.write(vote, Answer(self._on_voted))

    def _on_voted(self) -> None:
        self._is_voting = False

    @property
    def growth(self) -> tuple[int, int]:
        """The number of entries and records since the last checkpoint, and their size in bytes."""
        state, saved = self.state, self.state.saved
        return state.applied_index - saved.index + state.tree.leaf_count - saved.record_count, self._log_bytes

    async def checkpoint(self) -> None:
        """Make the records durable and archive the blocks; then release the log."""
        async with self._lock:
            await self.group.applying.whole()
            index, log_bytes = self.state.applied_index, self._log_bytes
            if index > self.state.saved.index:
                await self.state.checkpoint(dict(self.machine.blocks), self.machine.executed.sequence)
                self._log_bytes -= log_bytes
                self.checkpointed_at = self.context.env.clock.now()
                self.checkpoint_count += 1
                if not self.context.failed.done():
                    self.host.call(Compact(index))
                    self.rewrite_log()

    def rewrite_log(self) -> None:
        """Write the machine's state again, so that old log files can be deleted."""
        self._journal.release(is_whole=True)
        self.context.turn.ask()

    def describe(self, info: NodeInfo) -> None:
        """Replace the status of the idle store by that of the log."""
        info.role, info.leader = self.group.role, self.group.leader
        info.commit_index, info.applied_index = self.machine.commit_index, self.state.applied_index
        info.write_refusal = DISK_FULL if self.context.wal.is_full else None
        info.counters |= {
            "audit_records": self.state.tree.leaf_count,
            "audit_blocks": self.machine.executed.sequence,
            "bad_signatures": self.machine.signer.forged_count,
            "checkpoints": self.checkpoint_count,
            "malformed": self.host.malformed_count,
        }
