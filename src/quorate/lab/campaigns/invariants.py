"""Checks every node of a simulated cluster during the run: invariants across nodes, and equal state machines.

Two properties are checked at every step that could break them. First, the protocol's safety properties, over all
machines. Second, an entry has the same effect wherever and whenever it is applied, on each replica, after a restart or
after a snapshot: the same replies, revision, time and number of keys.
"""

import dataclasses
import zlib
from collections.abc import Callable, Mapping, Sequence
from typing import Any

from quorate.base.common import limits as store_limits
from quorate.kernel import Event, GroupId, Instant, LogIndex, NodeId, Output, Record
from quorate.lab.campaigns.derived import check_derived
from quorate.lab.campaigns.options import Failed
from quorate.lab.campaigns.views import Losses
from quorate.node.replication import Sink
from quorate.node.server import Replica
from quorate.node.storage import Base
from quorate.node.store import Command, KeyValueStore, page_audit
from quorate.protocols.ordering import (
    Committed,
    DeliveredOrder,
    Entry,
    InvariantBroken,
    Replicator,
    RoleChanged,
    SnapshotMarker,
)
from quorate.protocols.raft import HardState

Effect = tuple[int, int, int, int]
"""The effect of an entry: checksum of the replies, revision, log time, number of keys."""


class Watcher:
    """Checks one cluster, and remembers the effects of all its entries.

    Args:
        machines: returns the machines of a group on the nodes that run.
        moment: called with each action of a node that aims use.
        trace: called with a description of every step of a machine; None: no trace.
    """

    def __init__(
        self,
        machines: Callable[[GroupId], Sequence[Replicator]],
        moment: Callable[[str, NodeId], None],
        trace: Callable[[NodeId, str], None] | None = None,
    ) -> None:
        self.moment = moment
        self.trace = trace
        # The first failed check. A program may catch the exception, but the run still fails.
        self.broken: Failed | None = None
        self.losses = Losses()
        self._machines = machines
        self._checks: dict[GroupId, tuple[Callable[[Sequence[Any]], None], DeliveredOrder]] = {}
        self._effects: dict[tuple[GroupId, LogIndex], tuple[Effect, NodeId]] = {}

    def check(self, group: GroupId, machine: Replicator, delivered: Sequence[Entry] = ()) -> None:
        """Check the invariants of a group over all nodes that run, and the entries that one machine delivers."""
        if group not in self._checks:
            self._checks[group] = (machine.checker(), DeliveredOrder())
        check, order = self._checks[group]
        try:
            check(self._machines(group))
            for entry in delivered:
                order.delivered(machine.node, entry, after=LogIndex(entry.index - 1))
        except InvariantBroken as cause:
            self._break(Failed("invariant", str(cause)))

    def applied(self, node: NodeId, group: GroupId, index: LogIndex, effect: Effect) -> None:
        """Compare the effect of an entry here with its effect on other nodes, or before a restart."""
        known, first = self._effects.setdefault((group, index), (effect, node))
        if known != effect:
            names = ("replies", "revision", "log time", "key count")
            parts = [name for name, mine, theirs in zip(names, effect, known, strict=True) if mine != theirs]
            self._break(
                Failed(
                    "divergence",
                    f"node {node} applied entry {index} of group {group} with another effect than node {first}: "
                    f"{', '.join(parts)} differ",
                )
            )

    def _break(self, failed: Failed) -> None:
        if self.broken is None:
            self.broken = failed
        raise failed

    def compare(self, group: GroupId, bases: Mapping[NodeId, Base]) -> None:
        """Compare saved states that cover the same entries."""
        first, *others = bases
        expected = dict(bases[first].scan(b"", None))
        for node in others:
            found = dict(bases[node].scan(b"", None))
            keys = sorted(key for key in expected.keys() | found.keys() if expected.get(key) != found.get(key))
            if keys:
                what = f"key {keys[0]!r} is {expected.get(keys[0])!r} and {found.get(keys[0])!r}"
            elif bases[first].meta != bases[node].meta:
                what = f"revision, time, sessions or members are {bases[first].meta!r} and {bases[node].meta!r}"
            else:
                continue
            self._break(Failed("divergence", f"group {group} at rest differs between nodes {first} and {node}: {what}"))

    def audit(self, group: GroupId, state: KeyValueStore) -> None:
        """Check that no page has leaked or is missing."""
        if problems := page_audit.audit_pages(state, is_deep=True):
            self._break(Failed("invariant", f"group {group}: {problems[0]}"))

    def watched(self, session_count_max: int = 0, pages: store_limits.PageLimits | None = None) -> type[Replica]:
        """Return the production replica class, wrapped for checks. 0 and None: the default limits."""
        watcher = self

        class Watched(Replica):
            """A replica that reports its actions."""

            def make_state(self, base: Base) -> KeyValueStore:
                state = super().make_state(base)
                if session_count_max:
                    _limit_sessions(state, session_count_max)
                if pages is not None:
                    # A cache for a few pages, so that most are read from the checkpoint.
                    state.limits = dataclasses.replace(state.limits, pages=pages, cache_bytes_max=8_000)
                    state.reload()
                inner = state.apply

                def apply(index: LogIndex, time_ms: int, commands: Sequence[Command]) -> list[Any]:
                    replies = inner(index, time_ms, commands)
                    if len(replies) < len(commands):  # the rest follows; the place of the split may differ
                        return replies
                    if self.machine.commit_index < index:  # tentative
                        return replies
                    effect = (
                        zlib.crc32(repr(replies).encode()),
                        state.revision,
                        state.time_ms,
                        sum(state.key_counts()),
                    )
                    watcher.applied(self.context.env.node, self.group.group, index, effect)
                    return replies

                state.apply = apply  # type: ignore[method-assign]
                return state

            def make_machine(self) -> Replicator:
                machine = super().make_machine()
                check_derived(machine)
                if watcher.trace is not None:
                    machine.step = traced(machine, watcher.trace)  # type: ignore[method-assign]
                return machine

            def _on_persist(self, records: tuple[Record, ...], ordinal: int) -> None:
                super()._on_persist(records, ordinal)
                for record in records:
                    for moment in moments_of(self.machine, record):
                        watcher.moment(moment, self.context.env.node)

            def _on_output(self, output: Output) -> None:
                super()._on_output(output)
                watcher.losses.note(self.group_id, output)
                match output:
                    case RoleChanged(role):
                        watcher.check(self.group.group, self.machine)
                        check_derived(self.machine)
                        if role == "leader":
                            watcher.moment("led", self.context.env.node)
                    case Committed(entries):
                        watcher.check(self.group.group, self.machine, entries)

            async def checkpoint(self) -> LogIndex:
                watcher.moment("checkpoint", self.context.env.node)
                return await super().checkpoint()

            async def _replace(self, sink: Sink, marker: SnapshotMarker) -> None:
                watcher.moment("install", self.context.env.node)
                await super()._replace(sink, marker)

        return Watched


def moments_of(machine: Replicator, record: Record) -> tuple[str, ...]:
    """Return the moments for aimed faults at which a machine is when it writes a record."""
    if isinstance(record, SnapshotMarker):
        return ("marked",)
    if isinstance(record, HardState):
        return {None: (), machine.node: ("voted",)}.get(record.voted_for, ("voted", "granted"))
    if isinstance(record, machine.VOTES):
        return ("voted", "granted")
    return ("proposed" if machine.role_name == "leader" else "took entries",)


def _limit_sessions(state: KeyValueStore, count_max: int) -> None:
    state.limits = dataclasses.replace(state.limits, session_count_max=count_max)
    state.reload()


def traced(machine: Replicator, tell: Callable[[NodeId, str], None]) -> Callable[..., list[Any]]:
    """Return a machine's step, wrapped to report role, term, event and effects."""
    inner = machine.step

    def step(event: Event, *, now: Instant) -> list[Any]:
        effects = inner(event, now=now)
        tell(machine.node, step_line(machine, event, effects))
        return effects

    return step


def step_line(machine: Replicator, event: Event, effects: Sequence[Any]) -> str:
    """Return one step as columns: role, term, event, effects."""
    return f"{machine.role_name:<13} {machine.epoch:>4}  {event!r}  →  {'  '.join(map(repr, effects)) or 'nothing'}"
