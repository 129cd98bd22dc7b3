"""The folder `postgresql` of a node: the copy, what the supervisor has noted about it, and the server's own files.

    data/           the copy. `data.new` is one that is being made, and `data.old` the one that it replaces
    wal.new/        the WAL that arrives for a clone
    trash-*/        a former or unfinished copy that is being deleted
    copy.json       the note (format 1)
    unlogged-kept   exists while the unlogged tables wait for a promotion; see `unlogged_tables.py`
    kept/, upgrade/ other copies, of a major upgrade; see `upgrader.py`
    in-place/       the work of an upgrade in place; see `in_place.py`
    postgresql.*    the settings and the log of the server

Under root, the folder belongs to root, so the user of the server cannot make the supervisor write through a link.
"""

import contextlib
import os
import secrets
import shutil
import stat
import struct
import threading
from pathlib import Path
from typing import Final, NamedTuple

import google_crc32c
import msgspec
from msgspec.structs import replace

from quorate.base.system.operating_system import sync_file
from quorate.kernel.errors import ForeignData
from quorate.postgresql.damage_report import DAMAGE_SLOT
from quorate.postgresql.positions import History, Position
from quorate.postgresql.programs import Account
from quorate.postgresql.record import Copy
from quorate.postgresql.supervisor.clone_room import CloneRoom
from quorate.postgresql.supervisor.wal_files import end_of_wal, history_name, read_history, was_reset

_FORMAT: Final = 1
# The beginning of pg_control: the system identifier, two versions, the state, a time, and the last checkpoint with
# the beginning of its replay and its timeline.
_CONTROL: Final = struct.Struct("=Q8xI12xQ8xI")
# Those of a server that writes WAL of its own, or has done so: shut down, shutting down, and in production.
_STATES_OF_A_WRITER: Final = (1, 3, 6)
_SHUT_DOWN: Final = 1
_SHUT_DOWN_AS_STANDBY: Final = 2
_CONTROL_BYTES_MAX: Final = 512
# In the file `state` of a slot, its database follows a header and the name. Only a logical slot has one.
_SLOT_DATABASE: Final = slice(80, 84)
# Each history repeats all earlier ones. After thousands of failovers, reading all would outlast every promotion.
_COMPARED_HISTORY_COUNT: Final = 16
SLOT_PREFIX: Final = "quorate_node_"


class Note(msgspec.Struct, frozen=True, kw_only=True):
    """What the files of PostgreSQL do not say about a copy."""

    format: int = _FORMAT
    # Of the record under which the copy was made.
    secret: str = ""
    # The system identifier, once the cluster has served.
    served_system_id: int = 0
    # Why the copy must be replaced, such as an unfinished rewind; empty if it is whole.
    defect: str = ""
    # The last promotion: its timeline, and the position that its history must contain.
    promoted_timeline: int = 0
    promised: Position | None = None
    # Whether it is a clone or has followed a primary since then, so that no server may have run it as a primary.
    is_standby: bool = False
    # The shared settings, in case the cluster loses its record; None until the copy has served or followed.
    settings: dict[str, str] | None = None

    def may_write(self, timeline: int) -> bool:
        """Return whether a server may have run the copy as a primary of a timeline. See `Home.has_own_wal`."""
        return not self.is_standby and (self.promised is None or timeline == self.promoted_timeline)


class Control(NamedTuple):
    """Some fields of pg_control."""

    system_id: int
    state: int
    checkpoint_lsn: int
    checkpoint_timeline: int

    @property
    def is_stopped_cleanly(self) -> bool:
        """Whether a primary or a standby has written all its pages, and has not started since."""
        return self.state in (_SHUT_DOWN, _SHUT_DOWN_AS_STANDBY)


class Home:
    """Only the main thread of the supervisor changes it."""

    def __init__(self, path: Path, *, is_read_only: bool = False) -> None:
        self.path = path
        self.data = path / "data"
        self.wal = self.data / "pg_wal"
        self.new_data = path / "data.new"
        self.new_wal = path / "wal.new"
        self._old_data = path / "data.old"
        self._account = Account.needed()
        self.clone_room = CloneRoom()
        self._deletions: list[threading.Thread] = []
        if is_read_only:  # a backup of a stopped node only examines it
            return
        self.prepare()
        if self._old_data.exists() and not self.data.exists():  # a crash between the two renames of `install`
            self._old_data.rename(self.data)
        for leftover in (*path.glob("trash-*"), self._old_data, self.new_data, self.new_wal):
            self.delete_later(leftover)
        self._take_over_files()

    def prepare(self) -> None:
        """Create the folder. An operator may have deleted it while the node ran."""
        self.path.mkdir(mode=0o700, exist_ok=True)
        if self._account is not None:
            os.chown(self.path, os.geteuid(), self._account.group_id)
            self.path.chmod(0o750)

    def write(self, path: Path, content: str | bytes, *, is_durable: bool = False) -> None:
        """Replace a file atomically. Only the user of the server can read it."""
        # This folder may be on a disk of its own, and a file cannot be renamed to another disk.
        partial = self.path / "partial" if path.is_relative_to(self.path) else path.with_suffix(".new")
        with open(os.open(partial, os.O_WRONLY | os.O_CREAT | os.O_TRUNC, 0o600), "wb") as file:
            file.write(content.encode() if isinstance(content, str) else content)
            file.flush()
            if self._account is not None:
                os.fchown(file.fileno(), self._account.user_id, self._account.group_id)
            if is_durable:
                sync_file(file.fileno())
        partial.replace(path)
        if is_durable:
            sync_directory(path.parent)

    def delete_later(self, folder: Path) -> None:
        """Free the name of a folder now. Deleting a large copy takes minutes, and an election may need the node."""
        with contextlib.suppress(FileNotFoundError):
            trash = folder.rename(self.path / f"trash-{secrets.token_hex(4)}")
            deletion = threading.Thread(target=shutil.rmtree, args=[trash, True], name="deletion", daemon=True)
            deletion.start()
            self._deletions = [*filter(threading.Thread.is_alive, self._deletions), deletion]

    def is_deleting(self) -> bool:
        """Return whether more room is about to become free."""
        return any(deletion.is_alive() for deletion in self._deletions)

    def _take_over_files(self) -> None:
        """Give the copy to the user of the server, if root has brought it from another machine, as after a restore."""
        if self._account is not None and self.data.exists() and self.data.stat().st_uid != self._account.user_id:
            for folder, _folders, files in os.walk(self.data, topdown=False):  # the top comes last
                for name in (*files, "."):
                    os.lchown(os.path.join(folder, name), self._account.user_id, self._account.group_id)

    # -- the note --------

    def note(self) -> Note:
        """Return the note; an empty one if it is missing or damaged. Raise ForeignData for that of a later release."""
        try:
            note = msgspec.json.decode((self.path / "copy.json").read_bytes(), type=Note)
        except FileNotFoundError, msgspec.DecodeError:
            return Note()
        if note.format != _FORMAT:
            raise ForeignData(
                f"{self.path} has format {note.format}, but this version knows only {_FORMAT}; upgrade it"
            )
        return note

    def save_note(self, note: Note) -> None:
        """Store the note durably, unless it is unchanged."""
        if note != self.note():
            self.write(self.path / "copy.json", msgspec.json.encode(note), is_durable=True)

    def mark_defect(self, defect: str) -> None:
        """Take the vote from the copy, or with "" give it back."""
        self.save_note(replace(self.note(), defect=defect))

    # -- the copy --------

    def examine(self, replayed_lsn: int = 0) -> Copy | None:
        """Return the copy; None if there is none. No server may write its WAL meanwhile."""
        if not self.data.exists() or not any(self.data.iterdir()):
            return None
        note, control = self.note(), self.control()
        if control is None:
            return Copy(note.secret, note.served_system_id, None, has_served=note.served_system_id != 0)
        if note.served_system_id not in (0, control.system_id):  # an operator has put other data here
            note = Note()
        position = None
        # A standby that lacks `pg_xact` may start, and then takes the earlier commits for aborted.
        if not note.defect and self.version() and self.wal.is_dir() and any(self.data.glob("pg_xact/*")):
            position = end_of_wal(self.wal, max(control.checkpoint_lsn, replayed_lsn))
        if position is not None and (
            position.lsn <= control.checkpoint_lsn or not self.keeps_promise(position.timeline)
        ):
            position = None
        return Copy(note.secret, control.system_id, position, note.served_system_id != 0, self.version(), note.settings)

    def has_own_wal(self, position: Position) -> bool:
        """Return whether an operator has given the copy a position that may outrank members with newer commits.

        A standby gets one if it is promoted, reset or started as a primary. A former primary that is only started, also
        in single-user mode, continues its own timeline, of which it has every commit. That is harmless. It must neither
        write another timeline nor drop its WAL with `pg_resetwal`.
        """
        note, control = self.note(), self.control()
        if control is None or note.served_system_id not in (0, control.system_id) or not self.was_writer():
            return False
        if (self.data / "backup_label").exists():  # a clone has the primary's control file until its first start
            return False
        if not note.may_write(position.timeline):
            return True
        return note.promised is not None and was_reset(self.wal, note.promised.lsn)

    def was_writer(self) -> bool:
        """Return whether the control file is that of a primary, because no recovery has begun since it was one."""
        control = self.control()
        return control is not None and control.state in _STATES_OF_A_WRITER

    def has_shut_down(self) -> bool:
        """Return whether the control file is that after the last checkpoint of a primary."""
        control = self.control()
        return control is not None and control.state == _SHUT_DOWN

    def keeps_promise(self, timeline: int) -> bool:
        """Return False if the promotion to a timeline has left out WAL with which this node had won.

        Such a timeline would outrank copies that have acknowledged commits which it lacks.
        """
        note = self.note()
        if note.promised is None or note.promoted_timeline != timeline:
            return True
        history = read_history(self.wal, timeline)
        return history is not None and history.contains(note.promised)

    def version(self) -> int:
        """Return the major version of the copy; 0 if it is not known."""
        try:
            return int((self.data / "PG_VERSION").read_bytes())
        except OSError, ValueError:
            return 0

    def checkpoint_timeline(self) -> int:
        """Return the timeline of the last checkpoint; 0 if it is not known."""
        control = self.control()
        return 0 if control is None else control.checkpoint_timeline

    def control(self) -> Control | None:
        """Return None if the control file is missing or damaged."""
        return control_in(self.data)

    def identity(self) -> tuple[int, ...]:
        """Return numbers that change if the copy or its WAL is deleted or replaced."""
        try:
            return tuple(path.stat().st_ino for path in (self.data / "global" / "pg_control", self.wal))
        except FileNotFoundError, NotADirectoryError:
            return ()

    def make_new_data(self) -> None:
        """Create an empty `new_data` for the user of the server."""
        self.make_folder(self.new_data)

    def make_folder(self, folder: Path) -> None:
        """Do the same for any folder."""
        shutil.rmtree(folder, ignore_errors=True)
        folder.mkdir(mode=0o700)
        if self._account is not None:
            os.chown(folder, self._account.user_id, self._account.group_id)

    def size_bytes(self) -> int:
        """Return the size of the copy, on which no server runs."""
        return _size_bytes(self.data)

    def clone_bytes(self) -> int:
        """Return the size of an unfinished clone and its WAL."""
        return _size_bytes(self.new_data) + _size_bytes(self.new_wal)

    def install(self, note: Note) -> None:
        """Replace the copy by `new_data`, which is on disk. The former one stays whole until then."""
        if self.data.exists():
            shutil.rmtree(self._old_data, ignore_errors=True)
            self.data.rename(self._old_data)
        else:
            self.save_note(note)
        self.new_data.rename(self.data)
        sync_directory(self.path)
        self.save_note(note)
        self.delete_later(self._old_data)

    def discard(self) -> None:
        """Delete the copy, to make room for a clone."""
        self.mark_defect("it was deleted to make room for a clone")
        shutil.rmtree(self.data, ignore_errors=True)

    # -- timelines --------

    def write_histories(self, history: History, *, below: int = 0) -> None:
        """Write a history, and a file for each lower number. With `below`, also one for each number up to there.

        A standby follows, and a promotion exceeds, the highest number up to which all files exist. A number that is
        not an ancestor gets an empty file. They are written from the top, so the server sees all of them or none.
        """
        lineage = {history.timeline, *(fork.timeline for fork in history.forks)}
        distant = {fork.timeline for fork in history.forks[:-_COMPARED_HISTORY_COUNT]}
        for timeline in reversed(range(2, max(history.timeline + 1, below))):
            path = self.wal / history_name(timeline)
            if timeline in distant and path.exists() and path.stat().st_size:
                continue
            ancestor = history.of_ancestor(timeline) if timeline in lineage else None
            if not path.exists() or read_history(self.wal, timeline) != ancestor:
                self.write(path, ancestor.to_text() if ancestor else "", is_durable=ancestor is not None)

    def replace_lost_history(self, history: History) -> bool:
        """Write the files of the present timeline again if they are gone, and return whether they were.

        They look like old WAL to an operator who makes room. A running server does not miss them, but without them no
        standby can begin to follow it, and its copy has no vote in the next election.
        """
        if read_history(self.wal, history.timeline) is not None:
            return False
        self.write_histories(history)
        return True

    def histories_after(self, timeline: int) -> list[Path]:
        """Return the history files of higher numbers, the highest first."""
        found = sorted(self.wal.glob(f"{'[0-9A-F]' * 8}.history"), reverse=True)
        return [path for path in found if int(path.stem, 16) > timeline]

    def prepare_start(self) -> None:
        """Make the copy that of a standby, and remove what only a primary needs."""
        # PostgreSQL refuses a folder that its group may write. Kubernetes sets that mode on a volume with `fsGroup`.
        if self.data.stat().st_mode & (stat.S_IWGRP | stat.S_IRWXO):
            self.data.chmod(0o700)
        self.write(self.data / "standby.signal", "")
        self.write(self.data / "postgresql.auto.conf", "")
        (self.data / "promote").unlink(missing_ok=True)
        slots = self.data / "pg_replslot"
        for slot in (*slots.glob(f"{SLOT_PREFIX}*"), *slots.glob(DAMAGE_SLOT)):
            shutil.rmtree(slot)
        self.forbid_tablespaces()

    def logical_slots(self) -> list[Path]:
        """Return the folders of the logical replication slots."""
        states = sorted(self.data.glob("pg_replslot/*/state"))
        return [state.parent for state in states if any(state.read_bytes()[_SLOT_DATABASE])]

    def forbid_tablespaces(self) -> None:
        """Make CREATE TABLESPACE fail before it writes WAL. PostgreSQL has no setting for that.

        Every server that replays this WAL would use the same path. A standby that lacks the folder would end, and a
        restore test or a private copy on a node would write its older pages into the files of the running server.
        """
        flags = os.O_RDONLY | os.O_DIRECTORY | os.O_NOFOLLOW
        with contextlib.suppress(FileNotFoundError), contextlib.ExitStack() as stack:  # the server reports that damage
            stack.callback(os.close, descriptor := os.open(self.data / "pg_tblspc", flags))
            os.fchmod(descriptor, 0o500)


def _size_bytes(top: Path) -> int:
    size_bytes = 0
    for folder, _folders, files in os.walk(top):
        for name in files:
            with contextlib.suppress(FileNotFoundError):  # a program may still be renaming or removing its files
                size_bytes += os.lstat(Path(folder, name)).st_size
    return size_bytes


def control_in(data: Path) -> Control | None:
    """Return the control file of a data directory; None if it is missing or damaged."""
    for _ in range(3):  # a running server may be writing it
        try:
            content = (data / "global" / "pg_control").read_bytes()[:_CONTROL_BYTES_MAX]
        except FileNotFoundError, NotADirectoryError:
            return None
        # The checksum follows the fields, whose length depends on the version.
        for end in range(_CONTROL.size, len(content) - 3, 4):
            if struct.pack("=I", google_crc32c.value(content[:end])) == content[end : end + 4]:
                return Control(*_CONTROL.unpack_from(content))
    return None


def system_id_in(data: Path) -> int:
    """Return the system identifier of a data directory."""
    with (data / "global" / "pg_control").open("rb") as file:
        return int(_CONTROL.unpack(file.read(_CONTROL.size))[0])


def sync_directory(path: Path) -> None:
    """Make the names in a folder durable."""
    with contextlib.ExitStack() as stack:
        stack.callback(os.close, descriptor := os.open(path, os.O_RDONLY))
        sync_file(descriptor)
