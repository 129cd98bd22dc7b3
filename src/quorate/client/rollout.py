"""Rollout: restarts the members of a cluster one at a time, and stops at the first problem.

It keeps no state in the cluster, so it can be interrupted and run again.
"""

import asyncio
import contextlib
import re
from collections.abc import Awaitable, Callable, Collection, Iterable
from typing import Any, Final

import msgspec

from quorate.base.common.backend import NodeInfo, PostgresqlInfo
from quorate.base.common.exposure import DECLARATION, why_exposed
from quorate.base.common.releases import ROLLBACK_FORMAT, minor_of, why_too_old
from quorate.base.env import Address
from quorate.client.long_work import WAIT_S, wait_for_long_work
from quorate.client.remote import RemoteExecutor, to_address
from quorate.client.standby_check import StandbyCheck, newest_info, require_lasting_slots, successor_with_slots
from quorate.kernel import MILLISECOND, SECOND, Duration, Instant
from quorate.kernel.errors import QuorateError, Refused, UsageError
from quorate.version import __version__

_INTERVAL_S: Final = 0.2
_FORMAT_OF_CHECK: Final = 7
_POSTGRESQL_MEMBER_COUNT_MIN: Final = 3
_UPTIME_S_MIN: Final = 2
"""A healthy node has run for this long. Uptimes are whole seconds, so a shorter one would look like a restart."""


class Rollout:
    """Changes a cluster node by node.

    Args:
        executor: Logged in as an administrator.
        report: Gets a line for each step.
        timeout: How long to wait for a node to return, or for the cluster to become healthy. It begins again
            while a checkpoint, a stop or a recovery of PostgreSQL makes progress.
    """

    def __init__(self, executor: RemoteExecutor, report: Callable[[str], None], timeout: Duration) -> None:
        self._executor = executor
        self._clock = executor.env.clock
        self._report = report
        self._timeout = timeout
        self._addresses: dict[int, Address] = {}
        # As of the last check: the status of each node, and the group that has no quorum without it.
        self._infos: dict[int, NodeInfo] = {}
        self._needed_by: dict[int, bytes | None] = {}

    async def restart(
        self,
        command: Callable[[int, Address], Awaitable[None]] | None = None,
        *,
        only: Collection[int] = (),
        allows_downtime: bool = False,
        allows_slot_loss: bool = False,
        may_end_sessions: bool = True,
        wait_s: float = WAIT_S,
    ) -> None:
        """Restart all members or only some. Without a command, each node executes itself again.

        The leader comes last, or the primary of a real PostgreSQL if there is one. That node switches over first.
        Long transactions get `wait_s` before that. Without `may_end_sessions`, a busy session then stops the rollout.

        Raises:
            Refused: The message names the problem, and the nodes that remain.
        """
        await self._find_members()
        if unknown := sorted(set(only) - set(self._addresses)):
            raise UsageError(f"node {unknown[0]} is not a member; the members are {list(self._addresses)}")
        left = sorted(set(only or self._addresses))
        try:
            await self._until(self._read_statuses)
            self.require_rolling_upgrade(self._infos.values())
            await self._until_healthy()
            if self._postgresql().primary in left and not allows_slot_loss:
                require_lasting_slots(self._postgresql())
        except QuorateError as cause:
            raise Refused(f"the rollout stopped: {cause}. Nodes that remain: {left}") from cause
        await self._require_valid_files(left)
        try:
            while left:
                node = min(left, key=self._lateness)
                if (group := self._needed_by[node]) and not allows_downtime:
                    raise Refused(f"{group.decode()} has no quorum without node {node}; see --allow-downtime")
                others = await self._release_postgresql(node, wait_s, allows_downtime=allows_downtime)
                if node == self._postgresql().primary and len(left) > 1:  # it has taken over during that wait
                    continue
                if others is not None:
                    await self._switch_over(node, allows_slot_loss=allows_slot_loss, may_end_sessions=may_end_sessions)
                    await self._until_standbys_replay(others)
                await self._restart_one(node, command, watches_postgresql=others is not None)
                left.remove(node)
        except QuorateError as cause:
            raise Refused(f"the rollout stopped: {cause}. Nodes that remain: {left}") from cause

    async def finalize(self) -> int:
        """Raise the cluster to the newest format; return it when every node that holds data has reached it."""
        await self._find_members()
        infos = [await self._status(node) for node in self._addresses]
        newest = max(info.format_max for info in infos)
        for info in infos:
            if advice := why_too_old(info.node, info.version, info.format_max):
                raise Refused(advice)
            if info.format_max < newest:
                raise Refused(f"node {info.node} still runs version {info.version}; upgrade it first")
        for info in infos:
            if info.role != "witness":
                await self._ask(info.node, b"QUORATE.FINALIZE")
        return newest

    @staticmethod
    def require_rolling_upgrade(infos: Iterable[NodeInfo]) -> None:
        """Raise Refused unless nodes of this release may take the places of these, one at a time."""
        for info in infos:
            if advice := why_too_old(info.node, info.version, info.format_max):
                raise Refused(advice)
            is_previous = minor_of(info.version) < minor_of(__version__)
            if is_previous and info.format < ROLLBACK_FORMAT and info.role not in ("witness", "edge"):
                remedy = "run `quorate rollout finalize`"
                raise Refused(f"the upgrade of node {info.node} to {info.version} is not finalized; {remedy}")

    async def _require_valid_files(self, nodes: Iterable[int]) -> None:
        """Raise Refused, with each node that would not start with its file."""
        problems = []
        for node in nodes:
            try:
                if self._infos[node].format_max >= _FORMAT_OF_CHECK:
                    await self._ask(node, b"QUORATE.CHECK")
                else:
                    await self._check_previous_release(node)
            except Refused as cause:
                problems.append(f"node {node}: {cause}")
        if problems:
            raise Refused("\n  ".join(["no node was stopped, because some would not start again:", *problems]))

    async def _check_previous_release(self, node: int) -> None:
        """Raise Refused if a node of 0.6 is open to the network, and its file does not declare that.

        Such a node shows only the settings with which it runs. But it refuses to reload a file with the declaration,
        and names that key.
        """
        if not await self._why_exposed(node):
            return
        try:
            await self._ask(node, b"QUORATE.RELOAD")
        except Refused as cause:
            if f"unknown key {DECLARATION}" in str(cause):
                return
            raise
        if reason := await self._why_exposed(node):  # the file may have had a new password
            raise Refused(reason)

    async def _why_exposed(self, node: int) -> str:
        report, info = msgspec.json.decode(await self._ask(node, b"QUORATE.REPORT")), await self._status(node)
        postgresql = info.postgresql or PostgresqlInfo()
        return why_exposed(
            report["config"]["listen"],
            has_password=info.missing_login_keys is not None,
            has_tls="certificate_expiry_time_seconds" in report["overview"]["numbers"],
            plain_server="" if postgresql.has_tls else postgresql.servers.get(node, ""),
        )

    def _postgresql(self) -> PostgresqlInfo:
        """Return the newest answer of the last check; one without members if the cluster runs no PostgreSQL yet."""
        return newest_info(info.postgresql or PostgresqlInfo() for info in self._infos.values())

    def _lateness(self, node: int) -> tuple[bool, ...]:
        """A standby that is down comes first, because the restart may be its repair."""
        postgresql = self._postgresql()
        return node == postgresql.primary, node not in postgresql.missing_standbys, self._infos[node].role == "leader"

    async def _release_postgresql(self, node: int, wait_s: float, *, allows_downtime: bool) -> StandbyCheck | None:
        """Wait until a node may leave PostgreSQL. Return the check of the other copies; None if no commit needs any."""
        postgresql = self._postgresql()
        if node not in postgresql.members or (allows_downtime and not postgresql.can_commit):
            return None
        if postgresql.is_paused:
            raise Refused("PostgreSQL is paused, so its server would not start again; see `quorate postgresql resume`")
        if len(postgresql.members) < _POSTGRESQL_MEMBER_COUNT_MIN and not allows_downtime:
            raise Refused(f"PostgreSQL has no majority without node {node}; see --allow-downtime")
        await self._until_standbys_replay(others := StandbyCheck(ignored_node=node))
        if wait_s and (primary := self._postgresql().primary) in self._addresses:  # each port may carry sessions
            await wait_for_long_work(
                lambda name, *args: self._ask(primary, b"QUORATE." + name, *args),
                lambda line: self._report(f"node {node}: {line}"),
                wait_s,
            )
            await self._until_standbys_replay(others)  # a copy may have failed meanwhile
        return others

    async def _switch_over(self, node: int, *, allows_slot_loss: bool, may_end_sessions: bool) -> None:
        """Return when a node does not have the primary, unless it is the only member."""
        options = () if may_end_sessions else (b"ABANDON-IF-BUSY",)

        async def switch_over() -> None:
            await self._read_statuses()
            if self._postgresql().primary == node:
                successor = 0 if allows_slot_loss else successor_with_slots(self._postgresql())
                began_at = self._clock.now()
                primary = await self._ask(node, b"QUORATE.POSTGRESQL", b"SWITCHOVER", b"%d" % successor, *options)
                await self._report_drains(node, primary=node, since=began_at)
                self._report(f"node {node}: node {primary} is now the primary of PostgreSQL")

        if self._postgresql().primary == node and len(self._postgresql().members) > 1:
            await (self._until(switch_over) if may_end_sessions else switch_over())

    async def _report_drains(self, node: int, *, primary: int, since: Instant) -> None:
        """Name the sessions that the port of a primary has ended for the restart of a node."""
        if primary in self._addresses:
            with contextlib.suppress(QuorateError):  # the rollout does not depend on this report
                age_ms = (self._clock.now() - since) // MILLISECOND
                for note in await self._ask(primary, b"QUORATE.POSTGRESQL", b"DRAINS", b"%d" % age_ms):
                    self._report(f"node {node}: {note.decode()}")

    async def _until_standbys_replay(self, standbys: StandbyCheck) -> None:
        async def check() -> None:
            await self._read_statuses()
            if obstacle := standbys.obstacle(self._postgresql()):
                raise Refused(f"{obstacle}; see `quorate postgresql status`")

        await self._until(check, lambda: standbys.awaited_lsn)

    def _work_counts(self) -> list[int]:
        return [info.postgresql.work_count for info in self._infos.values() if info.postgresql]

    async def is_postgresql_working(self, node: int) -> bool:
        """Return whether the server of a node has made progress since the last look, as during a long stop."""
        former = self._work_counts()
        with contextlib.suppress(QuorateError):
            self._infos[node] = await self._status(node)
        return self._work_counts() != former

    async def _read_statuses(self) -> None:
        self._infos = {node: await self._status(node) for node in self._addresses}

    async def _restart_one(
        self, node: int, command: Callable[[int, Address], Awaitable[None]] | None, *, watches_postgresql: bool
    ) -> None:
        await self._ask(node, b"QUORATE.DRAIN")
        await self._until_healthy()
        self._report(f"node {node}: restarting")
        began_at = self._clock.now()
        await (self._ask(node, b"QUORATE.RESTART") if command is None else command(node, self._addresses[node]))
        await self._until(lambda: self._require_restart(node, began_at))
        await self._until_healthy()
        await self._report_drains(node, primary=self._postgresql().primary, since=began_at)
        release = ""
        if watches_postgresql:
            await self._until_standbys_replay(StandbyCheck())
            release = f", PostgreSQL {(self._infos[node].postgresql or PostgresqlInfo()).release}"
        self._report(f"node {node}: caught up, version {self._infos[node].version}{release}")

    async def _require_restart(self, node: int, since: Instant) -> None:
        self._infos[node] = await self._status(node)
        elapsed = self._clock.now() - since
        if await self._uptime_s(node) * SECOND > elapsed:
            raise Refused(f"node {node} has not restarted")

    async def _until_healthy(self) -> None:
        target = 0

        async def check() -> None:
            nonlocal target
            await self._read_statuses()
            target = target or max(info.commit_index for info in self._infos.values())
            for node, info in self._infos.items():
                if problem := self._problem(info, target):
                    raise Refused(f"node {node} {problem}")
                if await self._uptime_s(node) < _UPTIME_S_MIN:
                    raise Refused(f"node {node} has just started")
                self._needed_by[node] = await self._ask(node, b"QUORATE.SETTLE")

        await self._until(check)

    def _problem(self, info: NodeInfo, target_index: int) -> str | None:
        if away := [peer.node for peer in info.peers if not peer.reachable and peer.node in self._addresses]:
            return f"cannot reach node {away[0]}"
        if info.counters.get("disk_is_short") or info.counters.get("disk_is_full"):
            return "is short of disk space"
        if info.role == "witness":
            return None
        if info.leader is None:
            return "knows no leader"
        is_outside_view = info.in_sync and info.role != "learner" and info.node not in info.in_sync
        return "has not caught up" if info.applied_index < target_index or is_outside_view else None

    async def _until(self, check: Callable[[], Awaitable[None]], position: Callable[[], int] = lambda: 0) -> None:
        """Repeat a check until it passes; raise its last error after the timeout without progress of PostgreSQL."""
        began_at = advanced_at = self._clock.now()
        progress: object = None
        is_reported = False
        while True:
            try:
                return await check()
            except QuorateError as cause:
                former, progress = progress, (self._work_counts(), position())
                if former is not None and progress != former:
                    advanced_at = self._clock.now()
                if self._clock.now() - advanced_at > self._timeout:
                    raise
                if self._clock.now() - began_at > 5 * SECOND and not is_reported:
                    is_reported = True
                    self._report(f"waiting: {cause}")
            await asyncio.sleep(_INTERVAL_S)

    async def _find_members(self) -> None:
        for member in await self._executor.admin([b"MEMBERS"]):
            if address := to_address(member[b"redis"].decode()):
                self._addresses[member[b"node"]] = address
            elif member[b"part"] != b"edge":
                raise Refused(f"the Redis address of node {member[b'node']} is unknown; add it to the [redis] table")

    async def _ask(self, node: int, *args: bytes) -> Any:
        return await self._executor.ask_node(self._addresses[node], list(args))

    async def _status(self, node: int) -> NodeInfo:
        info = msgspec.json.decode(await self._ask(node, b"QUORATE.STATUS"), type=NodeInfo)
        if info.node != node:
            raise Refused(f"node {info.node} answers at {self._addresses[node]}, the address of node {node}")
        return info

    async def _uptime_s(self, node: int) -> int:
        return int(re.findall(rb"uptime_in_seconds:(\d+)", await self._ask(node, b"INFO", b"server"))[0])
