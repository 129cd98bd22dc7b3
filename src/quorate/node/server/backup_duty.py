"""Decides which node takes the backups of [backups], and describes their state.

A key of the system database names that node, the keeper. Any voter takes the key if it is free. The keeper frees it
when it cannot do the work, and the leader frees it when the keeper is unreachable. So an election interrupts no backup,
and an idle cluster renews nothing. Two nodes may briefly both act as the keeper, which a repository tolerates.

Any node that stops may end the quorum, without which the log cannot be read. So it first adds a token to a set, and
waits until the keeper has archived the log and removed the token.
"""

import asyncio
import json
import logging
from collections.abc import Awaitable, Callable, Coroutine
from contextlib import suppress
from datetime import UTC, datetime
from typing import Any, Final, NamedTuple

import msgspec

from quorate.base.common.backup_spans import FIRST_BACKUP_AWAITED, GAP_FOUND, SPANS_KEY, RestorableSpans
from quorate.base.common.exposure import is_beyond_loopback
from quorate.base.common.restore_tests import RESTORE_DURATION, UNRESTORED, duration_text
from quorate.kernel import MILLISECOND, NodeId
from quorate.kernel.errors import Corrupt, QuorateError
from quorate.node.server.backup_postgresql import served_system_id
from quorate.node.server.backup_writer import FORKED, fork_report
from quorate.node.server.config import Backups
from quorate.node.server.majorities import has_majority
from quorate.node.server.members import Members
from quorate.node.server.postgresql.stored_record import PostgresqlRecord
from quorate.node.server.raft_recovery import BACKUP_TIMES
from quorate.node.server.restored_copy import describe_copy
from quorate.node.store import NodeInfo
from quorate.postgresql.record import Stage

log = logging.getLogger("quorate.backups")

_KEEPER: Final = b"backup:keeper"
_LABEL: Final = b"backup:label"
_AWAITED: Final = b"backup:awaited"
_PROBLEMS: Final = b"backup:problems"
_FAILURES: Final = {"log": "the log is not archived", "backup": "a backup failed", "test": "the restore test failed"}
# These have a key of their own, because version 0.3.0 would show them forever after a rollback.
_SIDE_PROBLEMS: Final = b"backup:side-problems"
_SIDE_FAILURES: Final = {
    "prune": "old backups were not removed",
    "gap": GAP_FOUND,
    "damage": "a damaged backup was reported",
    "postgresql": "PostgreSQL is not archived",
}
_NO_ROOM: Final = "the restore test had no room"
_NO_BASE: Final = (
    "PostgreSQL {version} has no backup yet, so none of its commits could be restored; " + FIRST_BACKUP_AWAITED
)
_NO_FIRST: Final = "the cluster has no complete backup, so {} could be restored yet; " + FIRST_BACKUP_AWAITED
_LOOK_S: Final = 0.5
_AWAY_LOOK_COUNT: Final = 6
_LEAVING_LOOK_S: Final = 0.1
_LEAVING_S_MAX: Final = 8.0
_REST_S: Final = 30.0
_AHEAD_MS_MAX: Final = 900_000
_DATE_MS_MAX: Final = 1 << 47


class DirectoryLabel(NamedTuple):
    """An empty file with a random name, in the directory to which a keeper has last written.

    A path does not identify a directory: without its mount, it leads to the local disk.
    """

    node: int = 0
    repository: str = ""
    name: str = ""


class BackupDuty:
    """The part of one node.

    Args:
        members: Its system database.
        settings: Returns its current table.
    """

    def __init__(self, members: Members, settings: Callable[[], Backups]) -> None:
        self._members, self._settings = members, settings
        self._context = members.first.context
        self._own = self._context.env.node
        self._away_count = 0
        self._has_left = False

    @property
    def keeper(self) -> int:
        """The node that takes the backups, or 0."""
        return _number(self._members, _KEEPER)

    @property
    def label(self) -> DirectoryLabel:
        """The last label; an empty one if no keeper has reported any."""
        match self._members.query([b"HMGET", _LABEL, b"node", b"repository", b"name"]):
            case [bytes(node), bytes(repository), bytes(name)]:
                return DirectoryLabel(int(node), repository.decode(), name.decode())
        return DirectoryLabel()

    def archived_lsn(self, system_id: int) -> int | None:
        """Return how far the archive has the WAL of a PostgreSQL, which may be beyond its last moment; or None."""
        lsn = _archived_lsn(self._members, system_id, "wal")
        return _archived_lsn(self._members, system_id) if lsn is None else lsn  # 0.5.0 has stored only that

    async def note_label(self, repository: str, name: str) -> None:
        """Tell all nodes to which directory this one writes. Repeat the call, because it does not report failures."""
        last = self.label
        if last == (self._own, repository, name):
            return
        if last.repository == repository and last.name != name:
            cause = f"{repository} lacks what node {last.node} has written there; check that it is mounted everywhere"
            await self.note("gap", cause)
        fields = [b"node", b"%d" % self._own, b"repository", repository.encode(), b"name", name.encode()]
        with suppress(QuorateError):
            await self._members.run([b"HSET", _LABEL, *fields])

    async def run(self, work: Callable[[Backups], Awaitable[None]]) -> None:
        """Run `work` whenever this node is the keeper. It begins again if it returns, and elsewhere if it raises."""
        while True:
            await asyncio.sleep(_LOOK_S)
            with suppress(QuorateError):  # without a quorum nothing is decided
                await self._look()
            if not self._is_due(settings := self._settings()):
                continue
            log.info("this node now takes the backups to %s", settings.repository)
            if failure := await self._keep(work, settings):
                await self.note("log", failure)
                for _ in range(round(_REST_S / _LOOK_S)):
                    with suppress(QuorateError):  # repeated, because the failure may be the lack of a quorum
                        await self._free(self._own)
                    if settings != self._settings():
                        break
                    await asyncio.sleep(_LOOK_S)

    async def _keep(self, work: Callable[[Backups], Awaitable[None]], settings: Backups) -> str:
        """Run the work while it is due; return why it has failed, if it has."""

        async def run() -> str:
            try:
                await work(settings)
            except (QuorateError, OSError) as cause:
                return str(cause) or repr(cause)
            return ""

        task = self._context.env.background.spawn(run(), "take backups")
        try:
            while self._is_due(settings):
                await asyncio.wait([task], timeout=_LOOK_S)
                if task.done():
                    return task.result()
        finally:
            task.cancel()
            await asyncio.gather(task, return_exceptions=True)
        return ""

    def awaited(self) -> list[bytes]:
        """Return the tokens of the nodes that wait for the archive."""
        tokens: Any = self._members.query([b"HKEYS", _AWAITED])
        return list(tokens)

    async def confirm(self, tokens: list[bytes]) -> None:
        """Tell those nodes that the archive has what was committed before their tokens."""
        with suppress(QuorateError):
            await self._members.run([b"HDEL", _AWAITED, *tokens])

    async def flush(self) -> None:
        """Wait until the log is archived, and PostgreSQL with it. `run` must continue meanwhile."""
        await self._wait_briefly(self._await_archive)

    async def leave(self) -> None:
        """Like `flush`, and give up the duty."""
        await self._wait_briefly(self._leave)

    async def _wait_briefly(self, work: Callable[[], Coroutine[Any, Any, None]]) -> None:
        if not self._is_involved():
            return
        task = self._context.env.background.spawn(work(), "archive the end of the log")
        for _ in range(round(_LEAVING_S_MAX / _LEAVING_LOOK_S)):
            voters = self._members.first.configuration.voters
            if task.done() or not has_majority(voters, [self._own, *filter(self._context.links.is_up, voters)]):
                break
            await asyncio.wait([task], timeout=_LEAVING_LOOK_S)
        else:
            log.warning("the end of the log is not archived after %g s; this node stops anyway", _LEAVING_S_MAX)
        task.cancel()

    async def _await_archive(self) -> None:
        token, is_added = b"%x" % self._context.env.rng.getrandbits(62), False
        # The tokens of other nodes count too, because they need this one for the quorum.
        while not is_added or self.awaited():
            with suppress(QuorateError):
                if not is_added:
                    await self._members.run([b"HSET", _AWAITED, token, b""])
                    is_added = True
            await asyncio.sleep(_LEAVING_LOOK_S)

    async def _leave(self) -> None:
        await self._await_archive()
        self._has_left = True
        with suppress(QuorateError):
            await self._free(self._own)

    def _is_involved(self) -> bool:
        is_voter = self._own in self._members.first.configuration.voters
        return bool(self._settings().repository) and is_voter and not self._context.config.audit

    def _is_able(self) -> bool:
        if not self._is_involved() or self._members.first.is_witness or self._has_left:
            return False
        equipped = self._voters_with_programs()
        return not equipped or self._own in equipped

    def _voters_with_programs(self) -> list[int]:
        """Return the voters that can take a base backup of the cluster's PostgreSQL."""
        with suppress(Corrupt):  # the status reports it
            if (record := PostgresqlRecord(self._members).last_known()) is not None:
                voters = self._members.first.configuration.voters
                return [
                    node for node, entry in record.nodes.items() if node in voters and record.version in entry.versions
                ]
        return []

    def _is_due(self, settings: Backups) -> bool:
        return self._is_able() and settings == self._settings() and self.keeper == self._own

    async def _look(self) -> None:
        first, keeper = self._members.first, NodeId(self.keeper)
        is_there = self._is_able() if keeper == self._own else self._context.links.is_up(keeper)
        self._away_count = 0 if is_there and keeper in first.configuration.voters else self._away_count + 1
        if not keeper:
            if self._is_able() and first.group.leader is not None:
                await asyncio.sleep(2 * _LOOK_S * first.group.is_leader)  # a follower has more time for it
                await self._members.run([b"SETNX", _KEEPER, b"%d" % self._own])
        elif self._away_count >= _AWAY_LOOK_COUNT and (first.group.is_leader or keeper == self._own):
            await self._free(keeper)

    async def _free(self, keeper: NodeId) -> None:
        if self.keeper == keeper:
            await self._members.run([b"DEL", _KEEPER])

    async def note(self, work: str, cause: str) -> None:
        """Tell all nodes why some work, such as "log", has failed; without a cause, that it has succeeded."""
        key = _PROBLEMS if work in _FAILURES else _SIDE_PROBLEMS
        failure = _NO_ROOM if cause.startswith(UNRESTORED) else (_FAILURES | _SIDE_FAILURES)[work]
        text = cause and f"{failure} on node {self._own}: {cause[:1_000]}"
        if text.encode() != (self._members.query([b"HGET", key, work.encode()]) or b""):
            if text:
                log.warning("%s", text)
            with suppress(QuorateError):
                field = [key, work.encode()]
                await self._members.run([b"HSET", *field, text.encode()] if text else [b"HDEL", *field])


def describe_backups(members: Members, settings: Backups, info: NodeInfo) -> None:
    """Add the state of the backups to a status, including those of `quorate backup`."""
    backup_ms, log_ms, tested_ms = (_number(members, key) for key in BACKUP_TIMES)
    info.restorable_ms = max(backup_ms, log_ms)
    facts = [f"restorable up to {_date(info.restorable_ms)}" if info.restorable_ms else "none yet"]
    is_included = True
    with suppress(Corrupt):  # the status of PostgreSQL reports it
        if system_id := served_system_id(members):
            is_included = _archived_lsn(members, system_id) is not None
            tested_ms = tested_ms if is_included else 0
            info.backup_spans = _spans_of(members, info.restorable_ms)
            if not is_included and (version := _version_after_upgrade(members)):
                facts.append(f"without PostgreSQL {version} so far")
                if settings.repository:
                    info.backup_spans += [f"PostgreSQL: gap up to now, because version {version} has no backup yet"]
                    info.backup_problems.append(_NO_BASE.format(version=version))
            else:
                facts.append("with PostgreSQL" if is_included else "without PostgreSQL so far")
    info.is_restore_tested = bool(tested_ms)
    facts += _facts_of_tests(members, settings, info, tested_ms)
    if info.restorable_ms > members.first.context.clock.wall_ns() // MILLISECOND + _AHEAD_MS_MAX:
        info.backup_problems.append("the last backup or log is dated in the future, so its age is unknown")
    if settings.repository:
        facts += [f"taken by node {keeper}"] if (keeper := _number(members, _KEEPER)) else []
        facts += [] if settings.key else ["not encrypted"]
        for key in (_PROBLEMS, _SIDE_PROBLEMS):
            if isinstance(problems := members.query([b"HVALS", key]), list):
                info.backup_problems += [one.decode() for one in problems if isinstance(one, bytes)]
        has_data = info.role not in ("witness", "edge")  # the others do not learn of a backup
        if has_data and not info.backup_problems and not (info.restorable_ms and is_included):
            info.backup_problems.append(_NO_FIRST.format("no row of PostgreSQL" if info.restorable_ms else "nothing"))
        info.counters["backup_problems"] = len(info.backup_problems)
        present = [text for text in info.backup_problems if not text.startswith(GAP_FOUND)]
        lacks_only_room = info.counters["backup_is_unrestored"] == len(present) == 1
        info.is_restore_untestable = is_included and (lacks_only_room or not (settings.test_every or present))
    if forks := fork_report(members):
        info.backup_problems.append(FORKED + forks)
    if settings.repository or info.restorable_ms:
        info.counters["backup_is_forked"] = int(bool(forks))
    info.backups = "; ".join(facts) if settings.repository or info.restorable_ms else ""
    config = members.first.context.config
    is_remote = any(map(is_beyond_loopback, config.peers.values()))
    info.lacks_backups = is_remote and settings.wanted and not info.backups and not config.audit
    info.has_backup_key = bool(settings.key)
    describe_copy(members, info)


def _version_after_upgrade(members: Members) -> int:
    """Return the major version of PostgreSQL if an upgrade or its way back has changed that, or else 0."""
    record = PostgresqlRecord(members).last_known()
    return record.version if record is not None and record.stage in (Stage.DONE, Stage.RETURNED) else 0


def _spans_of(members: Members, restorable_ms: int) -> list[str]:
    if isinstance(data := members.query([b"GET", SPANS_KEY]), bytes):
        with suppress(msgspec.DecodeError):
            spans = msgspec.json.decode(data, type=RestorableSpans)
            return list(spans.describe(min(restorable_ms, _DATE_MS_MAX) * 1_000))
    return []


def _facts_of_tests(members: Members, settings: Backups, info: NodeInfo, tested_ms: int) -> list[str]:
    facts = [f"restore tested at {_date(tested_ms)}" if tested_ms else "no restore tested yet"]
    if tested_ms and (duration_s := _number(members, RESTORE_DURATION)):
        facts.append(f"a restore takes about {duration_text(duration_s)}")
        info.counters["restore_duration_seconds"] = duration_s
    if settings.repository:
        problem = members.query([b"HGET", _PROBLEMS, b"test"])
        is_unrestored = isinstance(problem, bytes) and problem.startswith(_NO_ROOM.encode())
        info.counters["backup_is_unrestored"] = int(is_unrestored)
        if is_unrestored:
            facts.append(UNRESTORED)
    return facts


def _archived_lsn(members: Members, system_id: int, kind: str = "postgresql") -> int | None:
    """By default, return the position of the last moment; None if the archive has no base backup of a PostgreSQL."""
    text = members.query([b"GET", b"backup:archived"])
    with suppress(ValueError, TypeError, KeyError):
        if isinstance(text, bytes):
            return int(json.loads(text)[f"{kind}.{system_id}"])
    return None


def _number(members: Members, key: bytes) -> int:
    value = members.query([b"GET", key])
    return int(value[:18]) if isinstance(value, bytes) and value.isdigit() else 0


def _date(time_ms: int) -> str:
    return f"{datetime.fromtimestamp(min(time_ms, _DATE_MS_MAX) // 1_000, UTC):%Y-%m-%dT%H:%M:%SZ}"
