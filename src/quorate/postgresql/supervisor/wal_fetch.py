"""Copies the newest WAL from a member whose server cannot run, for example because its major version was removed."""

import shutil
from collections.abc import Callable
from typing import TypeAlias

from quorate.kernel.errors import Corrupt, Refused
from quorate.postgresql.positions import History, Position
from quorate.postgresql.supervisor.home import Home, sync_directory
from quorate.postgresql.supervisor.wal_files import SEGMENT_BYTES, end_of_wal, history_name, segment_name

ReadFile: TypeAlias = Callable[[str], bytes]
"""Returns a file in the donor's `pg_wal`."""


def history_of_donor(read: ReadFile, own: Position, wanted: Position) -> History:
    """Return the history of the donor's WAL. Raise Refused unless that extends this node's."""
    text = read(history_name(wanted.timeline)).decode(errors="replace") if wanted.timeline > 1 else ""
    history = History.parse(wanted.timeline, text)
    if not history.contains(own):
        raise Refused(f"this copy ends at {own}, which is not a part of the newest WAL")
    return history


def fetch_wal(home: Home, read: ReadFile, history: History, own: Position, wanted: Position) -> None:
    """Add the segments between two positions to a stopped copy. After a crash, it has a prefix of them."""
    staging = home.path / "fetched"
    shutil.rmtree(staging, ignore_errors=True)
    staging.mkdir()
    names, first_lsn = [], own.lsn
    try:
        for end in (*history.forks, wanted):
            if end.timeline >= own.timeline:
                starts = range(first_lsn - first_lsn % SEGMENT_BYTES, end.lsn, SEGMENT_BYTES)
                names += [segment_name(end.timeline, start) for start in starts]
                first_lsn = end.lsn
        for name in names:
            home.write(staging / name, read(name), is_durable=True)
        (staging / history_name(history.timeline)).write_text(history.to_text(), encoding="utf-8")
        if (found := end_of_wal(staging, own.lsn)) != wanted:
            raise Corrupt(f"the fetched WAL ends at {found}, and not at {wanted}")
        home.write_histories(history)
        for name in names:
            (staging / name).replace(home.wal / name)
            sync_directory(home.wal)
    finally:
        shutil.rmtree(staging, ignore_errors=True)
