"""Makes a skeleton: a data directory with the catalogs of a copy, in which the files of tables and indexes are holes.

`pg_upgrade` reads nothing else, and it only links those files. So it can convert a skeleton, in a time that does not
depend on the rows, and neither it nor its servers ever open a file of the copy.
"""

import contextlib
import os
import re
import shutil
from collections.abc import Callable, Collection
from dataclasses import replace
from pathlib import Path
from typing import Final

from quorate.kernel.errors import Stopped, UsageError
from quorate.postgresql.health import limits
from quorate.postgresql.outdated_indexes import DATABASES
from quorate.postgresql.positions import parse_lsn
from quorate.postgresql.session import Login, Session
from quorate.postgresql.supervisor.wal_files import SEGMENT_BYTES, segment_start

# Those of users, and the large objects. Any file that this misses is copied, which only takes longer.
_RELATIONS: Final = """SELECT pg_relation_filepath(oid) FROM pg_class
WHERE relkind IN ('r', 'm', 't', 'i') AND relpersistence <> 't'
  AND (oid >= 16384 OR oid IN ('pg_largeobject'::regclass, 'pg_largeobject_loid_pn_index'::regclass))"""
# Any fork and segment, except the first state of an unlogged relation.
_OF_A_RELATION: Final = re.compile(r"(base/\d+/\d+)(?:_fsm|_vm)?(?:\.\d+)?")
# As in a base backup. The folders stay, without their contents.
_EMPTIED: Final = re.compile(r"pg_(wal|replslot|dynshmem|notify|serial|snapshots|stat|stat_tmp)|base/pgsql_tmp")
_LEFT_OUT: Final = re.compile(r"postmaster\.(pid|opts)|standby\.signal|pg_internal\.init.*|pg_control|t\d+_.*")
_CONTROL: Final = "global/pg_control"
_BEGIN_BACKUP: Final = """SELECT FROM pg_create_physical_replication_slot('quorate_skeleton_' || pg_backend_pid(), true,
  true); SELECT pg_backup_start('skeleton', true)"""


def relation_of(name: str) -> str:
    """Return the path of the first file of the relation to which a path in a data directory belongs, or ""."""
    return found[1] if (found := _OF_A_RELATION.fullmatch(name)) else ""


def list_relations(login: Login) -> set[str]:
    """Return those whose files become holes, in the form of `relation_of`."""
    relations = set[str]()
    with Session(login, limits.EXAMINATION_S) as session:
        databases = session.rows(DATABASES)
    for (database,) in databases:
        with Session(replace(login, database=database), limits.LONG_IDLE_S) as session:
            relations.update(path for (path,) in session.rows(_RELATIONS))
    return relations


def copy_stopped(
    data: Path, target: Path, relations: Collection[str], checkpoint_lsn: int, is_wanted: Callable[[], bool]
) -> None:
    """Make the skeleton of a primary that has stopped cleanly."""
    _copy_files(data, target, relations, is_wanted, may_vanish=False)
    _copy_wal(data, target, checkpoint_lsn, checkpoint_lsn + SEGMENT_BYTES)


def copy_running(data: Path, target: Path, login: Login, is_wanted: Callable[[], bool]) -> None:
    """Make that of a running primary or standby, as a base backup. It locks no table.

    Its recovery writes some pages into the holes, because the first change of each page has the whole page.
    """
    with Session(login, None) as session:
        first_lsn = parse_lsn(session.rows(_BEGIN_BACKUP)[-1][0])
        _copy_files(data, target, list_relations(login), is_wanted, may_vanish=True)
        [[last_lsn, label]] = session.rows("SELECT lsn, labelfile FROM pg_backup_stop(false)")
        _copy_wal(data, target, first_lsn, parse_lsn(last_lsn))
    (target / "backup_label").write_text(label, encoding="utf-8")


def _copy_files(
    data: Path, target: Path, relations: Collection[str], is_wanted: Callable[[], bool], *, may_vanish: bool
) -> None:
    def copy_folder(folder: str) -> None:
        (target / folder).mkdir(mode=0o700)
        if _EMPTIED.fullmatch(folder):
            return
        for entry in list(os.scandir(data / folder)):
            if not is_wanted():
                raise Stopped("the copy of the schema was interrupted")
            with contextlib.suppress(*([FileNotFoundError] if may_vanish else [])):
                copy_entry(entry, f"{folder}/{entry.name}".lstrip("/"))

    def copy_entry(entry: os.DirEntry[str], name: str) -> None:
        if entry.is_symlink() and not _EMPTIED.fullmatch(name):  # a private server would write to the original
            raise UsageError(f"{entry.path} is a symbolic link, so its files cannot be linked; leave out --in-place")
        if entry.is_dir():
            copy_folder(name)
        elif relation_of(name) in relations:
            if name.endswith(("_fsm", "_vm")):  # a server does without these maps
                return
            size_bytes = entry.stat().st_size
            with open(f"{target}/{name}", "wb", buffering=0) as hole:
                hole.truncate(size_bytes)
        elif entry.is_file() and not _LEFT_OUT.fullmatch(entry.name):
            shutil.copyfile(entry.path, target / name)

    copy_folder("")
    # Last, because that of a standby says how far the recovery must go.
    shutil.copyfile(data / _CONTROL, target / _CONTROL)


def _copy_wal(data: Path, target: Path, first_lsn: int, last_lsn: int) -> None:
    (target / "pg_wal" / "archive_status").mkdir()
    for path in (data / "pg_wal").iterdir():
        is_segment = re.fullmatch("[0-9A-F]{24}", path.name)
        if path.suffix == ".history" or (
            is_segment and first_lsn - SEGMENT_BYTES < segment_start(path.name) <= last_lsn
        ):
            shutil.copyfile(path, target / "pg_wal" / path.name)
