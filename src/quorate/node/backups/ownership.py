"""Decides which history of a repository a cluster may continue. A cluster that may continue none gets a new one.

A copy of a machine has all that its original knew, so no stored name tells them apart. Three things do:

- The place. A history records the address and data path of each member. Members change one by one, so a cluster in
  which none is where it was is a copy.
- The log. The cluster must have the entries with which the history ends.
- The mark. Before each run and each backup, a cluster stores a new random mark, first in itself and then in the record.
  Of two clusters that are alike in all else, only one has the newest mark. This also works after a gap in the log.

A mistake here costs a full backup and an alert, but no data: no cluster is refused, and nothing is deleted.
"""

import asyncio
import socket
from collections.abc import Callable
from contextlib import closing, suppress
from functools import partial
from pathlib import Path
from typing import Final

from msgspec.msgpack import decode

from quorate.base.env import Address
from quorate.base.runtime import read_identity
from quorate.kernel import seconds
from quorate.kernel.errors import (
    Conflict,
    Corrupt,
    Fenced,
    ForeignData,
    HistoryCollected,
    OperationError,
    UsageError,
)
from quorate.node.backups.histories import FIRST, Histories, History, Record, Standing
from quorate.node.backups.repository import Backup, Image, Repository, Segment, is_group
from quorate.node.backups.source import Source
from quorate.node.backups.waiting import answer_of
from quorate.node.server import exports

_MARK_COUNT_MAX: Final = 64
_FORMER_COUNT_MAX: Final = 64
_PLACE_TIMEOUT_S: Final = 1.0
_WATCH_INTERVAL_S: Final = 2.0


class Ownership:
    """The claim of one archiver."""

    def __init__(self, root: Repository, report: Callable[[str], None]) -> None:
        # The history that the cluster writes.
        self.number = FIRST
        self.repository = root
        self._histories = Histories(root)
        self._report = report
        self._members: list[exports.Place] = []
        # The history that the log of the cluster has contradicted.
        self._left: int | None = None

    async def claim(self, source: Source, cluster: exports.Description) -> None:
        """Set `repository`. Raise Fenced if only the log speaks against a history; the next claim then leaves it."""
        self.number = await self._take(source, cluster)
        self.repository = self._histories.repository(self.number)
        await answer_of(self.repository.claim, cluster)

    async def _take(self, source: Source, cluster: exports.Description) -> int:
        """Record the cluster as the writer of a history, and return its number."""
        await answer_of(self._histories.root.require_cluster, cluster)
        while True:
            record = await answer_of(self._read)
            writer = await _ask_any(source, record)
            places = await _places(source, writer)
            history = self._continued(record, writer, places)
            if history is None:
                number = await answer_of(self._histories.unused_number, record)
                history = History(number, _standing(record, places), [])
                record.histories.append(history)
                await _add_mark(source, history)
            else:
                await self._continue(source, history)
            _note_members(history, cluster, places)
            if await answer_of(self._store, record):
                self._members = history.members
                await self._tell(source, record, writer, history)
                return history.number

    async def renew(self, source: Source, cluster: exports.Description) -> None:
        """Claim the same history again. Raise Fenced if it has become another one."""
        if await self._take(source, cluster) != self.number:
            raise Fenced(f"this cluster can no longer continue history {self.number}, and begins another one")
        await answer_of(self.repository.claim, cluster)

    async def watch(self, source: Source) -> None:
        """Record each move of a member before the next one moves. Until one does, this asks only the nodes."""
        with closing(source):
            while True:
                await asyncio.sleep(_WATCH_INTERVAL_S)
                try:
                    cluster = await source.describe()
                    places = await _ask_all(source, source.addresses)
                    moved = [one for one in places if one.node in cluster.members and one not in self._members]
                    if moved and self._members:
                        await self.renew(source, cluster)
                except Fenced:
                    raise
                except OperationError, OSError:  # the archiver meets and reports the same
                    await asyncio.sleep(_WATCH_INTERVAL_S)

    async def confirm(self, source: Source, cluster: exports.Description) -> None:
        """Like `renew`, but write nothing unless the writers or the members have changed."""
        record = await answer_of(self._histories.read)
        writer = await _ask_any(source, record)
        history = _marked(record, writer)
        if history is not None and history.number == self.number and _is_current(history, cluster, writer):
            await self._tell(source, record, writer, history)
        else:
            await self.renew(source, cluster)

    async def detach(self, source: Source, *, is_forced: bool) -> None:
        """Make a copy forget the history of its original. Raise UsageError if it may be the original."""
        self._histories.root.numbers()  # reports a wrong location
        self._histories.root.require_cluster(await source.describe())
        record = self._read()
        writer = await _ask_any(source, record)
        places = await _places(source, writer)
        history = self._continued(record, writer, places)
        standing = _standing(record, places) if history is None else history.standing
        if standing in (Standing.OWNER, Standing.RIVAL) and not is_forced:
            raise UsageError(
                f"this cluster ({writer.place}) may be the owner of the repository; nothing was changed. Check --at, "
                "and see `quorate backup owner`. If it is the copy, choose the other history there, or give --force"
            )
        await _order(source, "DETACH")
        while history is not None and standing is not Standing.OWNER:
            record = self._histories.read()
            record.get(history.number).standing = Standing.CLOSED
            if self._store(record):
                break

    def _read(self) -> Record:
        """Return the record. Without one, the owner is the cluster of the newest backup."""
        record = self._histories.read()
        if not record.histories:
            backup = _newest(self._histories.root)
            members = backup.cluster.members if backup else {}
            record.histories.append(History(FIRST, Standing.OWNER, [exports.Place(*one) for one in members.items()]))
        return record

    def _store(self, record: Record) -> bool:
        try:
            self._histories.write(record)
        except Conflict:
            return False
        return True

    def _continued(self, record: Record, writer: exports.Writer, places: list[exports.Place]) -> History | None:
        history = _marked(record, writer)
        if history is None or history.number == self._left or _is_elsewhere(places, history.members):
            return None
        return history

    async def _continue(self, source: Source, history: History) -> None:
        try:
            await _require_same_log(source, self._histories.repository(history.number))
        except Fenced:
            self._left = history.number
            raise
        with suppress(OperationError):  # a cluster with full disks stores no mark, and needs its backups all the more
            await _add_mark(source, history)
        if history.standing is Standing.CLOSED:
            history.standing = Standing.FORK

    async def _tell(self, source: Source, record: Record, writer: exports.Writer, own: History) -> None:
        """Raise or end the alert of the nodes."""
        text = ""
        if record.having(Standing.FORK, Standing.RIVAL):
            writers = " and ".join(map(str, record.having(Standing.OWNER, Standing.FORK, Standing.RIVAL)))
            text = f"it has {writers}. This cluster writes history {own.number}; see `quorate backup owner`"
        if text != writer.forks:
            if text:
                self._report(f"warning: the repository has forked: {text}")
            with suppress(OperationError):  # the next call repeats it
                await _order(source, "FORKS", text)


def _marked(record: Record, writer: exports.Writer) -> History | None:
    """Return the newest history whose last mark a cluster has."""
    for history in reversed(record.histories):
        if not history.marks or history.marks[-1] in writer.marks:
            return history
    return None


def _is_current(history: History, cluster: exports.Description, writer: exports.Writer) -> bool:
    if history.standing is Standing.CLOSED or {one.node for one in history.members} != cluster.members.keys():
        return False
    return writer.place in history.members or writer.place.node not in cluster.members


def _standing(record: Record, places: list[exports.Place]) -> Standing:
    """Return the standing of a new history. Former places count, because a copy may have taken over and then moved."""
    candidates = record.having(Standing.OWNER, Standing.RIVAL)
    if all(_is_elsewhere(places, one.members + one.former_members) for one in candidates):
        return Standing.FORK
    return Standing.RIVAL


def _is_elsewhere(places: list[exports.Place], recorded: list[exports.Place]) -> bool:
    """Return whether some members are recorded, and none of them is where it was."""
    pairs = [(old, new) for old in recorded for new in places if old.node == new.node]
    pairs = [(old, new) for old, new in pairs if old.data or old.redis]
    return bool(pairs) and not any(old.is_like(new) or _was_renamed(old, new) for old, new in pairs)


def _was_renamed(old: exports.Place, new: exports.Place) -> bool:
    """Return whether a directory has moved within this machine. A copy would have left its original behind."""
    if old.peer != new.peer or not old.host == new.host == socket.gethostname():
        return False
    try:
        return read_identity(Path(old.data)) is None or Path(old.data).samefile(new.data)
    except OSError, ForeignData:
        return False


def _note_members(history: History, cluster: exports.Description, places: list[exports.Place]) -> None:
    """Record the voters. One that has not answered keeps its place."""
    known = {one.node: one for one in (*history.members, *places)}
    members = [known.get(node, exports.Place(node, redis)) for node, redis in sorted(cluster.members.items())]
    former = [one for one in (*history.former_members, *history.members) if one not in members]
    history.former_members = former[-_FORMER_COUNT_MAX:]
    history.members = members


async def _add_mark(source: Source, history: History) -> None:
    """The cluster keeps some older marks, so that it can continue an older mirror of its repository."""
    marks = [*history.marks, f"{source.executor.env.rng.getrandbits(64):016x}"]
    await _order(source, "MARK", marks[-1], *marks[:-_MARK_COUNT_MAX])
    history.marks = marks[-_MARK_COUNT_MAX:]


async def _order(source: Source, *words: str) -> None:
    await source.on_any(lambda at: source.ask(at, "WRITER", source.history, *words))


async def _ask_any(source: Source, record: Record) -> exports.Writer:
    marks = [one.marks[-1] for one in record.histories if one.marks]
    reply = await source.on_any(lambda at: source.ask(at, "WRITER", source.history, "WHO", *marks))
    return decode(reply, type=exports.Writer)


async def _places(source: Source, writer: exports.Writer) -> list[exports.Place]:
    """Add the places of other members to that of the one that has just answered."""
    with closing(source.fork()) as others:
        return [writer.place, *await _ask_all(others, source.addresses[1:])]


async def _ask_all(source: Source, addresses: list[Address]) -> list[exports.Place]:
    """Return the places of the members that answer soon."""
    places = []

    async def ask(at: Address) -> None:
        with suppress(OperationError, TimeoutError):
            await source.connect(at, step_timeout=seconds(_PLACE_TIMEOUT_S))
            async with asyncio.timeout(_PLACE_TIMEOUT_S):
                places.append(decode(await source.ask(at, "WRITER", source.history, "WHO"), type=exports.Writer).place)

    await asyncio.gather(*map(ask, addresses))
    return places


def _newest(repository: Repository) -> Backup | None:
    with suppress(Corrupt, OSError):  # the archiver reports it
        if number := repository.highest("backups"):
            return repository.backup(number)
    return None


def _ends_of(repository: Repository) -> list[Image | Segment]:
    ends: list[Image | Segment] = list(repository.log_ends().values())
    if backup := _newest(repository):
        ends += backup.logged
    return ends


async def _require_same_log(source: Source, repository: Repository) -> None:
    """Raise Fenced if the cluster lacks the end of a history. After a gap, that may be the backup or the log."""
    for end in await answer_of(_ends_of, repository):
        if is_group(end.part):
            with suppress(HistoryCollected):
                await source.on_any(partial(source.open_log, part=end.part, since=end.position, checksum=end.checksum))
