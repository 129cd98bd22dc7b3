"""The kit of an upgrade in place: all that `pg_upgrade` makes of a skeleton, except the links.

It has the catalogs, the sequences, the states of transactions, and the last WAL. A member adds links to its own files
of the listed relations, whose names `pg_upgrade` keeps from version 15 on.

The file is a stream of zstd: a `_Contents` with its length, and then the bytes of each file. It lasts for one attempt,
during which all members have the same cluster format.
"""

import hashlib
import os
import shutil
from collections.abc import Callable, Mapping
from compression import zstd
from pathlib import Path
from typing import Final

import msgspec

from quorate.base.system.operating_system import IS_MACOS
from quorate.kernel.errors import Corrupt, Stopped, UsageError
from quorate.postgresql.channel import HEADER
from quorate.postgresql.outdated_indexes import MARK
from quorate.postgresql.programs import Programs
from quorate.postgresql.server import run_while
from quorate.postgresql.supervisor.conversion import Converter
from quorate.postgresql.supervisor.home import control_in, system_id_in
from quorate.postgresql.supervisor.skeleton import relation_of
from quorate.postgresql.supervisor.wal_files import SEGMENT_BYTES, end_of_wal, segment_name

_PIECE_BYTES: Final = 1 << 20


class _Contents(msgspec.Struct, frozen=True):
    # Each folder comes after its parent.
    folders: list[str]
    # With their sizes, in the order of the stream.
    files: dict[str, int]
    relations: list[str]


class SkeletonConverter(Converter):
    """Converts a skeleton. It has no rows, so it only marks the indexes that must be rebuilt."""

    def _configure(self, programs: Programs, data: Path, settings: Mapping[str, str]) -> None:
        # Only the unpacked kit must be on disk. A few records of WAL name a page without changing it, and find a hole.
        own = {"fsync": "off", "ignore_invalid_pages": "on", "min_wal_size": "32MB"}
        if int((data / "PG_VERSION").read_bytes()) >= 17:  # a trigger of logins would find holes too
            own["event_triggers"] = "off"
        super()._configure(programs, data, {**settings, **own})

    def _upgrade(self, *options: str) -> None:
        super()._upgrade("--no-sync", *options)

    def _release_old_files(self) -> None:
        """The others stay, because their links tell which files belong to the members."""
        shutil.rmtree(self._old_data / "pg_wal")

    def _finish(self, collations: Mapping[str, str], _version: int) -> None:
        for database, former in collations.items():
            if self._collations(database) != former:
                raise UsageError(
                    f"the new version has another version of a collation that the database {database} uses, so all "
                    "its indexes on text would be wrong. Install a build with the same ICU, or leave out --in-place: "
                    "an upgrade that copies rebuilds them"
                )
            self._run_script(database, MARK)

    def pack(self, kit: Path) -> tuple[int, str]:
        """Write the kit of the result. Return its system identifier, and the digest of the kit."""
        folders, statuses = [], {}
        segments = _last_segments(self.result)
        # These loops are part of the pause, and `Path` would double their time.
        for folder, _folders, names in os.walk(self.result):
            folders.append(place := os.path.relpath(folder, self.result))
            for name in names:
                if place != "pg_wal" or name in segments:
                    statuses[f"{place}/{name}".removeprefix("./")] = os.stat(f"{folder}/{name}")
        sources, relations = {}, set[str]()
        for name, status in statuses.items():
            relation = relation_of(name)
            if status.st_nlink == 1:
                sources[name] = name
            elif not relation or not os.path.samestat(status, os.stat(f"{self._old_data}/{name}")):
                raise UsageError(f"pg_upgrade has given a file the other name {name}; leave out --in-place")
            elif (first_state := f"{relation}_init") in statuses:
                sources[relation] = first_state  # an unlogged relation, whose rows no standby has
            else:
                relations.add(relation)
        files = {name: statuses[source].st_size for name, source in sources.items()}
        contents = msgspec.msgpack.encode(_Contents(folders, files, sorted(relations)))
        with zstd.open(kit, "wb", level=1) as stream:
            stream.write(HEADER.pack(len(contents)) + contents)
            for source in sources.values():
                with open(f"{self.result}/{source}", "rb", buffering=0) as file:
                    shutil.copyfileobj(file, stream, _PIECE_BYTES)
        shutil.rmtree(self.result / "pg_wal")  # the rest is small, and its many files are deleted after the pause
        return system_id_in(self.result), _digest_of(kit)


def _last_segments(data: Path) -> set[str]:
    """Return those with the last checkpoint, which may span two."""
    control = control_in(data)
    if control is None or (end := end_of_wal(data / "pg_wal", control.checkpoint_lsn)) is None:
        raise Corrupt("the converted schema has no valid checkpoint")
    first_lsn = control.checkpoint_lsn - control.checkpoint_lsn % SEGMENT_BYTES
    return {segment_name(end.timeline, lsn) for lsn in range(first_lsn, end.lsn, SEGMENT_BYTES)}


def _digest_of(kit: Path) -> str:
    with kit.open("rb") as file:
        return hashlib.file_digest(file, "sha256").hexdigest()


def assemble(
    kit: Path, digest: str, *, old: Path, new: Path, programs: Programs, is_wanted: Callable[[], bool]
) -> None:
    """Make the data directory `new` from a kit and from links to the files of `old`, and return when it is on disk."""
    if _digest_of(kit) != digest:
        raise Corrupt("the kit has arrived with another hash")
    with zstd.open(kit, "rb") as stream:
        (size_bytes,) = HEADER.unpack(stream.read(HEADER.size))
        contents = msgspec.msgpack.decode(stream.read(size_bytes), type=_Contents)
        for folder in contents.folders:
            (new / folder).mkdir(mode=0o700)
        for name, size_bytes in contents.files.items():
            if not is_wanted():
                raise Stopped("the upgrade was interrupted")
            with open(os.open(f"{new}/{name}", os.O_WRONLY | os.O_CREAT | os.O_EXCL, 0o600), "wb") as file:
                starts = range(0, size_bytes, _PIECE_BYTES)
                file.writelines(stream.read(min(_PIECE_BYTES, size_bytes - start)) for start in starts)
    programs.give(new)
    _link(old, new, {*contents.relations})
    method = [] if IS_MACOS else ["--sync-method=syncfs"]  # one call, instead of one for each file
    run_while(programs, ["initdb", "--sync-only", *method, "-D", str(new)], is_wanted)


def _link(old: Path, new: Path, relations: set[str]) -> None:
    """Which forks and segments exist differs between the members."""
    missing = set(relations)
    for folder in {relation.rpartition("/")[0] for relation in relations}:
        for name in (f"{folder}/{name}" for name in os.listdir(old / folder)):
            if relation_of(name) in relations:
                os.link(f"{old}/{name}", f"{new}/{name}", follow_symlinks=False)
                missing.discard(name)
    if missing:
        raise Corrupt(f"its copy lacks the file {min(missing)}")
