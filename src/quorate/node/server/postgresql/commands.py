"""What administrators ask of the real PostgreSQL: QUORATE.POSTGRESQL, and the removal of one of its members."""

import math
from collections.abc import AsyncIterator, Callable, Iterable
from contextlib import asynccontextmanager, suppress
from functools import partial
from typing import Final

import msgspec
from msgspec.structs import replace

from quorate.base.common.backend import PostgresqlLoad
from quorate.kernel import SECOND, NodeId
from quorate.kernel.errors import QuorateError, Refused, TimedOut
from quorate.node.server.members import Members
from quorate.node.server.postgresql.setting_commands import run_settings
from quorate.node.server.postgresql.stored_record import PostgresqlRecord
from quorate.node.server.postgresql.upgrade_commands import run_upgrade
from quorate.node.store import OK, Reply
from quorate.postgresql.election import REPLAY_PATIENCE_S
from quorate.postgresql.record import MEMBER_COUNT_MAX, Copy, Entry, Pause, Record, is_majority
from quorate.postgresql.session import OPERATOR_ROLE, password_of

_SWITCHOVER_S: Final = 80.0
_PAUSE_FORMAT: Final = 7
_RELEASE_S: Final = 30.0
# A node that does not run may have written a few timelines more than those of the adopted copies.
_EPOCH_JUMP: Final = 16
# No node has this id, so the next primary waits for a lease.
_UNKNOWN_NODE: Final = -1


class PostgresqlCommands:
    """They only change the record. The supervisors do the work."""

    def __init__(self, members: Members) -> None:
        self.stored, self._members = PostgresqlRecord(members), members
        members.releasing = self._releasing

    async def run(self, args: list[bytes]) -> Reply:
        """Run a subcommand."""
        match args:
            case [b"LOGIN"]:
                return password_of(OPERATOR_ROLE, (await self._current()).secret).encode()
            case [b"SWITCHOVER", node] if node.isdigit():
                return await self._switch_over(int(node), may_end_sessions=True)
            case [b"SWITCHOVER", node, b"ABANDON-IF-BUSY"] if node.isdigit():
                return await self._switch_over(int(node), may_end_sessions=False)
            case [b"DRAINS", age_ms] if age_ms.isdigit():
                return [note.encode() for note in self.stored.drains.notes(int(age_ms))]
            case [b"ACTIVITY", *rest]:
                return await self._show_activity(rest)
            case [b"SETTINGS", *rest]:
                return await run_settings(self.stored, rest)
            case [b"UPGRADE", *rest]:
                return await run_upgrade(self.stored, rest)
            case [b"PAUSE", duration_s] if duration_s.isdigit():
                await self._pause(int(duration_s))
                return OK
            case [b"RESUME"]:
                await self.stored.update(lambda record: record.with_pause(None))
                return OK
            case [b"ADOPT"]:
                await self.stored.update(partial(_adopted, voters=self._members.first.configuration.voters))
                return OK
        raise Refused(
            "QUORATE.POSTGRESQL takes LOGIN, ACTIVITY, SWITCHOVER id [ABANDON-IF-BUSY], DRAINS ms, "
            "SETTINGS, UPGRADE, PAUSE seconds, RESUME and ADOPT"
        )

    async def _show_activity(self, args: list[bytes]) -> bytes:
        if self.stored.activity is not None:
            return await self.stored.activity(args)
        if (record := self.stored.last_known()) is None:
            raise Refused("this cluster runs no PostgreSQL; see `quorate init --run-postgresql`")
        raise Refused(f"this node runs no PostgreSQL; ask one of the nodes {list(record.members)}")

    async def _current(self) -> Record:
        return await self.stored.update(lambda record: record)

    async def _pause(self, duration_s: int) -> None:
        """With 0, it does not end by itself."""
        first = self._members.first
        if first.state.format < _PAUSE_FORMAT:
            raise Refused("a pause needs a finalized upgrade; see `quorate rollout finalize`")
        until_s = first.context.clock.wall_ns() // SECOND + duration_s if duration_s else None
        await self.stored.update(partial(_paused, pause=Pause(until_s)))

    async def _switch_over(self, wanted: int, *, may_end_sessions: bool) -> int:
        """Return the new primary. With 0, it is the standby with the most slots, and then the least to replay."""
        before = await self._current()
        if not before.is_serving:
            raise Refused("PostgreSQL has no primary now; `quorate postgresql status` says why")
        if wanted == before.primary:
            return wanted
        if wanted and wanted not in before.members:
            raise Refused(f"node {wanted} has no copy that counts; the members are {list(before.members)}")
        if not may_end_sessions and not (self.stored.report and self.stored.report.activity == "primary"):
            raise Refused(f"only the node of the primary can abandon a switchover; ask node {before.primary}")
        others = [node for node in before.members if node != before.primary and wanted in (0, node)]
        entries = await self._settled_entries(before, others)
        drains = self.stored.drains
        lags = self._replay_lags()
        is_slow = partial(self._has_slower_disk, primary=before.primary)
        # A handover that has begun comes first, because a caller may repeat its request.
        others.sort(key=lambda node: (node != before.preferred, -self._copy_count(node), lags.get(node, math.inf)))
        for node in (node for node in others if entries[node].may_succeed(entries[before.primary])):
            if node != before.preferred and is_slow(node):
                continue
            drains.begin_switchover(before.epoch, may_end_sessions=may_end_sessions)
            await self.stored.update(partial(_preferring, node=node, epoch=before.epoch))
            await self.stored.read()  # so that this node has applied that change
            after = await self._follow_handover(node, before)
            drains.end_switchover()
            if after.primary != before.primary:
                return after.primary
            if after.epoch != before.epoch:
                raise Refused(
                    f"node {node} has not taken over, and node {after.primary} was elected again. Open sessions have "
                    f"ended, and no commit is lost; the log of node {node} says why"
                )
            if obstacles := drains.obstacles:
                raise Refused(f"the switchover is abandoned, and node {after.primary} stays the primary:\n{obstacles}")
        who = f"node {wanted} cannot take over" if wanted else "no standby can take over"
        lags = self._replay_lags()
        late = [f"node {node} has {lags[node] >> 20:,} MiB to replay" for node in others if lags.get(node, 0) >> 20]
        late += [f"the disk of node {node} is slow" for node in sorted(others) if is_slow(node)]
        why = ", and ".join(late) or "`quorate postgresql status` says why"
        raise Refused(f"{who}, so node {before.primary} stays the primary; {why}")

    async def _settled_entries(self, before: Record, standbys: list[int]) -> dict[int, Entry]:
        """The standbys may notice what a new database lacks before the primary does. Give it time to look."""

        def entries_of(record: Record) -> dict[int, Entry]:
            return before.nodes | record.nodes

        def has_equal(record: Record) -> bool:
            entries = entries_of(record)
            return any(entries[node].lack_count <= entries[before.primary].lack_count for node in standbys)

        if not standbys or has_equal(before):
            return before.nodes
        return entries_of(await self.stored.wait_for(has_equal, REPLAY_PATIENCE_S) or before)

    async def _follow_handover(self, node: int, before: Record) -> Record:
        """Return the record after it. Call it off if the successor's disk becomes slow before its claim."""

        def has_ended(record: Record) -> bool:
            return record.is_serving and not record.preferred

        def is_unwise(record: Record) -> bool:
            return record.preferred == node and self._has_slower_disk(node, before.primary)

        after = await self._wait_for(lambda record: has_ended(record) or is_unwise(record), _SWITCHOVER_S)
        if after is not None and not has_ended(after):
            await self.stored.update(partial(_called_off, node=node, former_primary=before.primary))
            await self.stored.read()
            after = await self._wait_for(has_ended, _SWITCHOVER_S)
        if after is None:
            raise TimedOut("the switchover has not completed yet; see `quorate postgresql status`")
        return after

    def _has_slower_disk(self, standby: int, primary: int) -> bool:
        """A promotion makes dozens of syncs in a row, while all clients wait."""
        conditions = self._members.first.context.links.conditions
        slow = {node for node, condition in conditions.items() if condition.is_slow}
        return standby in slow and primary not in slow

    def _copy_count(self, node: int) -> int:
        """Return the number of slots that a standby would keep, if this node has the primary."""
        slots = self.stored.report.slots if self.stored.report else ()
        return len([slot for slot in slots if node in slot.copies])

    def _replay_lags(self) -> dict[int, int]:
        """Return the bytes that each standby has not replayed, if this node measures them."""
        report = self.stored.report
        return msgspec.json.decode(report.load, type=PostgresqlLoad).replay_lag_bytes if report and report.load else {}

    async def _wait_for(self, is_so: Callable[[Record], bool], idle_s_max: float) -> Record | None:
        """Wait for as long as the primary reports that its checkpoint or its recovery makes progress."""
        while True:
            before = self.stored.last_known()
            if (found := await self.stored.wait_for(is_so, idle_s_max)) is not None:
                return found
            after = self.stored.last_known()
            if before is None or after is None or after.beat in (0, before.beat):
                return None

    @asynccontextmanager
    async def _releasing(self, node: NodeId, is_forced: bool) -> AsyncIterator[None]:  # noqa: FBT001  (a callback)
        """A removed node can no longer vote, so the others must first have all commits without it."""
        record = self.stored.last_known()
        if record is None or node not in (*record.all_members, *record.leaving):
            yield
            return
        if record.members == (node,) and not is_forced:
            raise Refused(f"node {node} has the only copy of PostgreSQL; run it on another node first, or use --force")
        try:
            await self.stored.update(lambda record: replace(record, leaving=tuple(sorted({*record.leaving, node}))))
            is_out = await self._wait_for(lambda record: node not in record.all_members, _RELEASE_S)
            if not is_out and not is_forced:
                raise Refused(
                    f"node {node} stays a member, because PostgreSQL cannot do without it yet; "
                    "`quorate postgresql status` says why. Repair that first, or use --force"
                )
            yield
        finally:
            with suppress(QuorateError):  # repeating the removal clears it too
                await self.stored.update(partial(_without_leaving, node=node))


def _preferring(record: Record, *, node: int, epoch: int) -> Record:
    if record.epoch != epoch:
        raise Refused("a failover has begun meanwhile; nothing was done")
    return replace(record, preferred=node)


def _called_off(record: Record, *, node: int, former_primary: int) -> Record:
    """The primary may be stopping already, and then needs the head start in the election. Otherwise it clears this."""
    return replace(record, preferred=former_primary) if record.preferred == node else record


def _paused(record: Record, *, pause: Pause) -> Record:
    is_changing = record.preferred or record.next_members or (record.upgrade and record.upgrade.is_unfinished)
    if is_changing or not (record.is_serving or record.is_paused):
        raise Refused("an election, a switchover, an upgrade or a change of the members is running; nothing was done")
    return record.with_pause(pause)


def _without_leaving(record: Record, *, node: int) -> Record:
    return replace(record, leaving=tuple(other for other in record.leaving if other != node))


def _adopted(record: Record, *, voters: tuple[NodeId, ...]) -> Record:
    """Return a record for the copies that the nodes have from before the present one. An election then follows."""
    copies = {node: entry.foreign_copy for node, entry in record.nodes.items() if entry.foreign_copy and node in voters}
    if not copies:
        raise Refused("no node has data that the record does not know; nothing was done")
    first = next(iter(copies.values()))
    if not first.secret or any(
        (copy.system_id, copy.secret) != (first.system_id, first.secret) for copy in copies.values()
    ):
        raise Refused(f"the data of the nodes {list(copies)} was not made by one cluster of Quorate; nothing was done")
    if record.has_served and record.system_id != first.system_id:
        raise Refused("this cluster has served other data, which would be lost; move the nodes' data to a new cluster")
    members = tuple(sorted(sorted(voters, key=lambda node: node not in copies)[:MEMBER_COUNT_MAX]))
    if not record.has_served and not is_majority(copies, members):
        raise Refused(f"only the nodes {list(copies)} have that data, so it may lack commits; start the other nodes")
    timelines = [copy.position.timeline for copy in copies.values() if copy.position is not None]
    return Record(
        secret=first.secret,
        nodes={node: replace(entry, foreign_copy=None) for node, entry in record.nodes.items()},
        system_id=first.system_id,
        version=max(copy.version for copy in copies.values()),
        has_served=True,
        members=members,
        epoch=max(record.epoch, *timelines, 0) + _EPOCH_JUMP,
        lease_holder=_UNKNOWN_NODE,
        settings=_newest_settings(copies.values(), default=record.settings),
    )


def _newest_settings(copies: Iterable[Copy], *, default: dict[str, str]) -> dict[str, str]:
    """A node that was down during a change has the earlier settings, and also less WAL than the others."""
    known = {copy.position: copy.settings for copy in copies if copy.position is not None and copy.settings is not None}
    return known[max(known)] if known else default
