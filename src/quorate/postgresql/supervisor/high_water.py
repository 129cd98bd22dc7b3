"""How far the copies have once come, which shows when an older copy has been put back.

Such a copy has forgotten commits that it has acknowledged. With its vote, a member that lacks them could win.

The mark is in the node's directory, beside the folder `postgresql`, so it stays when that folder or its `data` is
replaced. It names only what is on disk, so a crash leaves no copy behind it. Every fence and every orderly stop raise
it to the end of the WAL. In between it follows twice a second. On a standby it follows the replay, because the WAL that
has been received may end inside a record.

If the node's whole directory goes back, so does the mark. Only other nodes can notice that. So the file also has
sightings: how far the copies of the other nodes have come. They become a part of this node's votes.
"""

import contextlib
from collections.abc import Mapping
from pathlib import Path
from typing import Final

import msgspec

from quorate.base.system.operating_system import sync_file
from quorate.kernel.errors import ForeignData
from quorate.postgresql.positions import Position
from quorate.postgresql.record import Copy
from quorate.postgresql.supervisor.home import Home
from quorate.postgresql.supervisor.wal_files import segment_name

_FORMAT: Final = 1


class _Mark(msgspec.Struct, frozen=True):
    position: Position = Position(0, 0)
    # That of the control file. A copy that is unpacked over the present one leaves the newest files of WAL in place.
    checkpoint_lsn: int = 0


class _Stored(msgspec.Struct, frozen=True, kw_only=True):
    format: int = _FORMAT
    # By system identifier, because an upgrade that is abandoned returns to the former copy.
    marks: dict[int, _Mark] = {}
    # By system identifier and node.
    sightings: dict[int, dict[int, Position]] = {}


class HighWater:
    """The file `postgresql-mark.json` (format 1). Only the main thread of the supervisor changes it."""

    def __init__(self, home: Home) -> None:
        self._home, self._path = home, home.path.with_name("postgresql-mark.json")
        self._sightings: dict[int, dict[int, Position]] | None = None

    def is_above(self, copy: Copy) -> bool:
        """Return whether a whole copy has less than this node has had."""
        mark, control = self._marks().get(copy.system_id), self._home.control()
        if mark is None or control is None or copy.position is None:
            return False
        return copy.position < mark.position or control.checkpoint_lsn < mark.checkpoint_lsn

    def sightings(self, system_id: int) -> dict[int, Position]:
        """Return the highest position at which each other node was seen."""
        return dict(self._all_sightings().get(system_id, {}))

    def note_sightings(self, system_id: int, positions: Mapping[int, Position]) -> None:
        """Raise those positions. They reach the disk with the next mark, so they cost no sync of their own."""
        known = self._all_sightings().setdefault(system_id, {})
        known.update({node: max(position, known.get(node, position)) for node, position in positions.items()})

    def follow_server(self, position: Position) -> None:
        """Raise the mark to the end of a record that the running server has flushed."""
        if (control := self._home.control()) is None:
            return
        mark = self._marks().get(control.system_id, _Mark())
        if control.checkpoint_lsn > mark.checkpoint_lsn:
            _sync(self._home.data / "global" / "pg_control")
        self._store(
            control.system_id, _Mark(max(position, mark.position), max(control.checkpoint_lsn, mark.checkpoint_lsn))
        )

    def follow_files(self, copy: Copy | None) -> None:
        """Raise the mark to the end of a copy whose WAL no server writes. A disk that is full costs it no vote.

        This leaves the checkpoint out, because the first start of a clone may take it back.
        """
        if copy is None or (position := copy.position) is None:
            return
        mark = self._marks().get(copy.system_id, _Mark())
        if position > mark.position:
            with contextlib.suppress(OSError):
                # A server that was killed may not have flushed all that it has written.
                _sync(self._home.wal / segment_name(position.timeline, position.lsn - 1))
                self._store(copy.system_id, _Mark(position, mark.checkpoint_lsn))

    def reset(self, system_id: int) -> None:
        """Accept the present copy as it is. A rewind or a clone may have an earlier checkpoint than the former one."""
        self._store(system_id, _Mark())

    def _all_sightings(self) -> dict[int, dict[int, Position]]:
        if self._sightings is None:
            self._sightings = self._read().sightings
        return self._sightings

    def _marks(self) -> dict[int, _Mark]:
        return self._read().marks

    def _read(self) -> _Stored:
        """Return nothing if the file is missing or damaged. Raise ForeignData for that of a later release."""
        try:
            stored = msgspec.json.decode(self._path.read_bytes(), type=_Stored)
        except FileNotFoundError, msgspec.DecodeError:
            return _Stored()
        if stored.format != _FORMAT:
            raise ForeignData(
                f"{self._path} has format {stored.format}, but this version knows only {_FORMAT}; upgrade it"
            )
        return stored

    def _store(self, system_id: int, mark: _Mark) -> None:
        if (marks := self._marks()).get(system_id) != mark:
            stored = _Stored(marks=marks | {system_id: mark}, sightings=self._all_sightings())
            self._home.write(self._path, msgspec.json.encode(stored), is_durable=True)


def _sync(path: Path) -> None:
    with path.open("rb") as file:
        sync_file(file.fileno())
