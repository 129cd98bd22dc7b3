"""Takes one backup of a running cluster: the base of its PostgreSQL, the images of its parts, and their moment."""

import asyncio
from collections.abc import Callable
from contextlib import nullcontext, suppress
from dataclasses import dataclass, field
from functools import partial
from typing import Final

import msgspec

from quorate.base.env import Address
from quorate.kernel import NodeId
from quorate.kernel.errors import Fenced, HistoryCollected, OperationError, Unreachable
from quorate.node.backups.images import add_backup, fetch_readable, store_pairs
from quorate.node.backups.ownership import Ownership
from quorate.node.backups.postgresql.archive import Archive
from quorate.node.backups.postgresql.archiver import PostgresqlArchiver
from quorate.node.backups.postgresql.bases import NewBase, SharedBase
from quorate.node.backups.repository import CONTINUOUS, Backup, Image, Repository, Segment, is_group
from quorate.node.backups.source import Source
from quorate.node.backups.tails import Tails
from quorate.node.backups.waiting import answer_of, in_thread
from quorate.node.server import copies_of_all, exports, load_share
from quorate.node.storage import MemoryBase

# For the age of a base backup, where the archiver does not prune.
_USUAL_KEEP_S: Final = 7 * 86_400
# The rest of a backup is repeated this often before hours of copying are given up.
_REPETITION_COUNT: Final = 4
_REPETITION_PAUSE_S: Final = 3.0


@dataclass(kw_only=True)
class BackupRun:
    """One attempt, in a repository that is claimed. After an error, it has the backup or only unused objects."""

    source: Source
    ownership: Ownership
    postgresql: PostgresqlArchiver
    keep_s: float | None
    # Whether the backup may name the base of the previous one. Otherwise it reads the whole primary.
    may_share_base: bool
    report: Callable[[str], None]
    # Is called while the servers still keep the WAL after the new backup, so that the archive can go on from there.
    on_added: Callable[[Backup], None]
    on_gap: Callable[[str], None]
    # By part: where the log must continue the groups that are saved.
    begun: dict[str, Segment] = field(default_factory=dict)
    # The parts that are saved without their parents.
    _whole_parts: set[str] = field(default_factory=set)

    @property
    def _repository(self) -> Repository:
        return self.ownership.repository

    async def create(self, cluster: exports.Description, *, is_full: bool, needs_postgresql: bool) -> Backup:
        """Add the backup. If PostgreSQL cannot be saved and is not needed, the backup has a warning instead."""
        repository = self._repository
        number = await answer_of(repository.highest, "backups") + 1
        parent, warnings = None if is_full else await fetch_readable(repository, number - 1, self.report), []
        if cluster.postgresql_id:
            try:
                return await self._create_with_postgresql(Backup(number, cluster, [], []), parent)
            except OperationError as cause:
                if needs_postgresql or isinstance(cause, Fenced):
                    raise
                warnings.append(f"it lacks PostgreSQL: {cause}")
        return await self._save_and_add(Backup(number, cluster, [], warnings), parent, None)

    async def _create_with_postgresql(self, empty: Backup, parent: Backup | None) -> Backup:
        failed_us = await answer_of(self._repository.doubting_test_us, empty.cluster.time_us)
        if not failed_us:
            return await self._create_with_base(empty, parent, trusted=parent)
        # The blocks of the parent's base are not read, and one may be damaged.
        backup = await self._create_with_base(empty, parent, trusted=None)
        with suppress(OSError):  # the next backup then takes such a base too
            await answer_of(self._repository.note_renewed_base, failed_us)
        return backup

    async def _create_with_base(self, empty: Backup, parent: Backup | None, *, trusted: Backup | None) -> Backup:
        repository, time_us = self._repository, empty.cluster.time_us
        if self.may_share_base and trusted is not None and repository.format >= CONTINUOUS:
            keep_s = _USUAL_KEEP_S if self.keep_s is None else self.keep_s
            shared = await self.postgresql.shared_base(self.source, repository, trusted, time_us, keep_s)
            if isinstance(shared, SharedBase):
                try:
                    return await self._save_and_add(empty, parent, shared)
                except HistoryCollected as cause:
                    if not shared.has_gap:
                        raise
                    self.on_gap(str(cause))
                    shared = str(cause)
            self.report(f"a new base backup of PostgreSQL begins, because {shared}")
        async with self.postgresql.new_base(
            self.source, repository, empty.number, trusted, has_spool=not self.may_share_base
        ) as base:
            for _ in range(_REPETITION_COUNT):
                try:
                    return await self._save_and_add(empty, parent, base)
                except (Unreachable, OSError) as cause:
                    await asyncio.sleep(_REPETITION_PAUSE_S)
                    if base.is_lost:
                        raise
                    self.report(f"warning: {cause}; the base backup is complete, and the rest is repeated")
            return await self._save_and_add(empty, parent, base)

    async def _save_and_add(self, empty: Backup, parent: Backup | None, base: NewBase | SharedBase | None) -> Backup:
        if base is not None:  # an upgrade may have changed it since the description
            empty.cluster = msgspec.structs.replace(empty.cluster, postgresql_id=base.primary.system.id)
        backup = await add_backup(self._repository, parent, partial(self._save, empty, base), self.report)
        self.on_added(backup)
        return backup

    async def _save(self, empty: Backup, base: NewBase | SharedBase | None, parents: list[Image]) -> Backup:
        source, number, cluster = self.source, empty.number, empty.cluster
        backup, has_tails = Backup(number, cluster, [], list(empty.warnings)), cluster.needs_cut or base is not None
        tails = Tails(source, self._repository, number)

        async def save(part: str, position: tuple[int | str, ...], at: Address) -> Image:
            image = _image_of(part, 0, view := await source.open(at, part, *position))
            if is_group(part):
                tails.images[part], self.begun[part] = image, start_of(image)
            return await self._fill(number, parents, image, at, view)

        async with tails.kept() if has_tails else nullcontext():
            for group in range(1, cluster.layout.group_count + 1):
                backup.images.append(await source.on_any(partial(save, f"group.{group}", ())))
            # In this order, so that the groups have all decisions up to `cut_us` at the moment.
            backup.cut_us = await source.cut("ALL") if cluster.needs_cut else 0
            moment = await self.postgresql.cut(source, base.primary) if base is not None else None
        if has_tails:
            await tails.finish()
        keyspaces = sorted(cluster.layout.keyspaces.items())
        for part in (f"keyspace.{name}" for name, one in keyspaces if one.kind == "ranges"):
            backup.images.append(
                await source.on_any(partial(save, part, ("AT", backup.cut_us) if backup.cut_us else ()))
            )
        for part in (f"keyspace.{name}" for name, one in keyspaces if one.is_leaderless):
            backup.images += await self._shares(backup, parents, part)
        if base is not None and moment is not None:
            backup.postgresql = await base.complete(moment)
            await in_thread(Archive(self._repository).pieces, backup, moment)  # no backup is added without its WAL
        after = await source.describe()
        if after.needs_cut and not cluster.needs_cut:  # the upgrade was finalized meanwhile
            return await self._save(msgspec.structs.replace(empty, cluster=after), base, parents)
        await self.ownership.confirm(source, after)
        backup.cluster = msgspec.structs.replace(cluster, time_us=after.time_us)
        return backup

    async def _shares(self, backup: Backup, parents: list[Image], part: str) -> list[Image]:
        images: dict[int, Image] = {}
        reason = "give their addresses in --at"
        for at in self.source.addresses:
            try:
                view = await self.source.open(at, part)
                if view.node not in images:
                    images[view.node] = await self._fill(
                        backup.number, parents, _image_of(part, view.node, view), at, view
                    )
            except OperationError as cause:
                reason = str(cause)
        missing = f"{part} lacks the copies of nodes {sorted(backup.cluster.members.keys() - images)} ({reason})"
        if not copies_of_all(load_share(NodeId(node), MemoryBase(image.meta)) for node, image in images.items()):
            raise Unreachable(f"{missing}, and some keys have no other copy; nothing was saved")
        if backup.cluster.members.keys() - images:
            backup.warnings.append(f"{missing}; writes that only they have are not saved")
        return list(images.values())

    async def _fill(self, number: int, parents: list[Image], image: Image, at: Address, view: exports.Opened) -> Image:
        if image.part in self._whole_parts:
            parents = []
        try:
            await store_pairs(self._repository, number, parents, image, self.source.pairs(at, view))
        except Unreachable as cause:
            # The view is idle while the parent has only keys that are gone, such as a drained backlog. If that has
            # taken too long, it would in each attempt.
            if exports.VIEW_CLOSED in str(cause):
                self._whole_parts.add(image.part)
            raise
        image.meta = self.source.meta
        return image


def start_of(image: Image) -> Segment:
    """Return an empty segment at the position of an image."""
    return Segment(image.position, image.time_us, image.position, image.checksum, 0, image.part)


def _image_of(part: str, node: int, view: exports.Opened) -> Image:
    return Image(part, node, view.position, view.checksum, view.time_us)
