"""This node's part in a major upgrade: the conversion, and the copies that the record does not name now.

    kept/ID/data        a copy with that system identifier, which no server runs
    kept/ID/copy.json   its note
    kept/ID/linked      if it has links to the files of the node's own copy: the control file which that had then
    kept/ID/ruined      that former own copy, from just before this one takes its place until it is deleted
    upgrade/            the folder of a conversion

A copy is put aside only if the record knows its identifier, and deleted only if the record has discarded it. But of
two copies that share files, only one outlasts the first start of a server. So an old copy is deleted before the linked
one takes its place, and a linked one if the old one has run.
"""

import logging
import shutil
import threading
import time
from collections.abc import Callable, Mapping
from pathlib import Path
from typing import Final

import msgspec

from quorate.base.system.operating_system import sync_file
from quorate.kernel.errors import QuorateError, Stopped, UsageError
from quorate.postgresql.channel import ArchiveNow
from quorate.postgresql.health import limits
from quorate.postgresql.health.room import Room, Space
from quorate.postgresql.programs import Programs
from quorate.postgresql.record import Record, Stage, Upgrade
from quorate.postgresql.session import ARCHIVE_SLOT, Session
from quorate.postgresql.settings import changeable_settings
from quorate.postgresql.steps import Conversion
from quorate.postgresql.supervisor.conversion import Converter, remove_folder
from quorate.postgresql.supervisor.home import Home, Note, sync_directory, system_id_in
from quorate.postgresql.supervisor.instance import Instance
from quorate.postgresql.supervisor.node_link import NodeLink

log = logging.getLogger("quorate.postgresql")

_NOTE: Final = "copy.json"
_LINKED: Final = "linked"
_RUINED: Final = "ruined"
_CONTROL: Final = "global/pg_control"
_IS_BEHIND: Final = f"SELECT FROM pg_replication_slots WHERE slot_name = '{ARCHIVE_SLOT}' AND restart_lsn < '{{}}'"


class KeptCopies:
    """Each step is one rename, and the note of a copy is durable in its new place before the copy moves."""

    def __init__(self, home: Home) -> None:
        self._home, self._folder = home, home.path / "kept"

    def system_ids(self) -> list[int]:
        """Return those of the copies."""
        return [int(data.parent.name) for data in self._folder.glob("[0-9]*/data") if data.parent.name.isdecimal()]

    def put_aside(self, system_id: int) -> None:
        """Move the node's copy here. Its server must have ended."""
        home, place = self._home, self._folder / str(system_id)
        if (place / "data").exists():
            raise UsageError(f"{place} and {home.data} are copies of the same PostgreSQL; move one of them away")
        place.mkdir(parents=True, exist_ok=True)
        (place / _LINKED).unlink(missing_ok=True)
        home.write(place / _NOTE, msgspec.json.encode(home.note()), is_durable=True)
        sync_directory(self._folder)
        home.data.rename(place / "data")
        for directory in (place, home.path):
            sync_directory(directory)

    def add_linked(self, data: Path, note: Note) -> None:
        """Move a folder here that is on disk, and has links to the files of the node's stopped copy."""
        home, place = self._home, self._folder / str(system_id_in(data))
        place.mkdir(parents=True, exist_ok=True)
        control = (home.data / _CONTROL).read_bytes()
        for name, content in ((_NOTE, msgspec.json.encode(note)), (_LINKED, control)):
            with (place / name).open("wb", buffering=0) as file:  # `Home.write` is only for the main thread
                file.write(content)
                sync_file(file.fileno())
        sync_directory(place)
        data.rename(place / "data")
        for directory in (place, self._folder, home.path):
            sync_directory(directory)

    def separate(self, system_id: int) -> None:
        """If a kept copy has links to the node's own, give up one of them. Its server must have ended."""
        home, place = self._home, self._folder / str(system_id)
        if not (place / _LINKED).exists() or not (place / "data").exists() or (place / _RUINED).exists():
            return
        if (control := home.data / _CONTROL).exists() and control.read_bytes() == (place / _LINKED).read_bytes():
            home.data.rename(place / _RUINED)
            sync_directory(place)
        else:
            log.warning("the old copy was started or moved by hand, so the new one that shares its files is deleted")
            home.delete_later(place)
        for directory in (self._folder, home.path):
            sync_directory(directory)

    def take_back(self, system_id: int) -> None:
        """Make a copy the node's own, which has no other."""
        home, place = self._home, self._folder / str(system_id)
        home.write(home.path / _NOTE, (place / _NOTE).read_bytes(), is_durable=True)
        (place / "data").rename(home.data)
        for directory in (home.path, place):
            sync_directory(directory)
        home.delete_later(place)

    def discarded(self, record: Record) -> list[Path]:
        """Return the folders that may be deleted."""
        places = (self._folder / str(system_id) for system_id in record.discarded_system_ids)
        ruined = [path for path in self._folder.glob(f"*/{_RUINED}") if not path.with_name("data").exists()]
        return [*(place for place in places if place.exists()), *ruined]


class Upgrader:
    """The main thread calls it. A second thread converts or deletes, so the primary stays alive meanwhile."""

    def __init__(self, instance: Instance, room: Room, link: NodeLink) -> None:
        self.conversion: Conversion | None = None
        self._instance, self._room, self._link = instance, room, link
        self._folder = instance.home.path / "upgrade"
        self._kept = KeptCopies(instance.home)
        self._thread = threading.Thread()
        # The attempt that the record wants, and one in which a step of this node has failed, with the error.
        self._wanted_attempt = ""
        self._failure = ("", "")

    def look(self, record: Record) -> None:
        """Stop and delete what the record no longer needs."""
        upgrade = record.upgrade
        self._wanted_attempt = upgrade.attempt if upgrade is not None and upgrade.is_running else ""
        is_converter = upgrade is not None and upgrade.node == self._instance.setup.node
        if is_converter and record.stage is Stage.SPREADING and self.conversion is None:
            # Otherwise the outcome of a crash would depend on whether this node returns before the others give up.
            self.note_failure(record, "it has restarted before the new version served")
        if self._thread.is_alive():
            return
        if self.conversion is not None and self.conversion.attempt != self._wanted_attempt:
            self.conversion = None
        folders = self._kept.discarded(record)
        if self.conversion is None and self._folder.exists():
            folders.append(self._folder)
        if folders:
            self._thread = threading.Thread(target=_remove_all, args=[folders], name="deletion", daemon=True)
            self._thread.start()

    def other_system_ids(self, record: Record) -> tuple[int, ...]:
        """Return the identifiers of the copies that `exchange` can make the node's own."""
        if record.upgrade is None:
            return ()
        is_converted = self.conversion is not None and self.conversion.system_id and (self._folder / "new").exists()
        return (*self._kept.system_ids(), *([self.conversion.system_id] if self.conversion and is_converted else []))

    def note_failure(self, record: Record | None, failure: str) -> None:
        """Handle a step that has failed, or a server that has ended."""
        if record is not None and record.upgrade is not None and record.stage in (Stage.SPREADING, Stage.STOPPING):
            self._failure = (record.upgrade.attempt, failure)

    @property
    def failure(self) -> str:
        """Why this node cannot halt or run the new version in the present attempt; empty if nothing has failed."""
        attempt, failure = self._failure
        return failure if attempt == self._wanted_attempt else ""

    def begin(self, record: Record, versions: Mapping[int, Programs]) -> None:
        """Begin the record's attempt, unless the folder of an earlier one is still being deleted."""
        upgrade, instance = record.upgrade, self._instance
        assert upgrade is not None, "the election has asked for it"
        if self._thread.is_alive() or self._folder.exists():
            return
        self.conversion = Conversion(upgrade.attempt)
        if missing := [version for version in (record.version, upgrade.version) if version not in versions]:
            self.conversion = Conversion(upgrade.attempt, failure=f"PostgreSQL {missing[0]} is not installed")
            return

        def is_wanted() -> bool:
            return self._wanted_attempt == upgrade.attempt and self._room.level < Space.TIGHT

        settings = changeable_settings(instance.setup, disk_bytes=shutil.disk_usage(instance.home.path).total)
        converter = Converter(self._folder, versions[record.version], versions[upgrade.version], settings, is_wanted)
        arguments = (converter, instance.logins.source(record, "upgrade"), upgrade)
        log.info("converting a copy to PostgreSQL %d", upgrade.version)
        self._thread = threading.Thread(target=self._run, args=arguments, name="conversion", daemon=True)
        self._thread.start()

    def _run(self, converter: Converter, source: str, upgrade: Upgrade) -> None:
        clock, attempt = self._instance.clock, upgrade.attempt
        began_s = clock.now_s
        try:
            last_lsn = end_of_commits(self._instance)
            converter.run(source, upgrade.version)
            duration_s = clock.since(began_s)
            if upgrade.stage is Stage.CONVERTING and not wait_for_archive(
                self._instance, self._link, last_lsn, lambda: self._wanted_attempt == attempt, began_s
            ):
                log.warning("the backups may lack the last commits of the old version; the upgrade goes on")
            self.conversion = Conversion(attempt, system_id_in(converter.result), duration_s=duration_s)
        except (QuorateError, OSError) as cause:
            failure = "the disk has no room for a second copy" if self._room.level >= Space.TIGHT else str(cause)
            self.conversion = Conversion(attempt, failure=failure)
        self._link.has_news.set()

    def exchange(self, own_system_id: int, record: Record) -> None:
        """Put the node's copy aside, and take the one that the record names if this node has that."""
        home = self._instance.home
        self._instance.kill()
        self._kept.separate(record.system_id)
        if own_system_id and home.data.exists():
            self._kept.put_aside(own_system_id)
        if record.system_id in self._kept.system_ids():
            self._kept.take_back(record.system_id)
        elif record.system_id in self.other_system_ids(record):
            home.save_note(Note(secret=record.secret))
            (self._folder / "new").rename(home.data)
            sync_directory(home.path)


def end_of_commits(instance: Instance) -> str:
    """Return a position after all commits of the primary."""
    with Session(instance.login, limits.RELOAD_S) as session:
        return session.value("SELECT pg_current_wal_insert_lsn()")


def wait_for_archive(
    instance: Instance, link: NodeLink, lsn: str, is_wanted: Callable[[], bool], began_s: float
) -> bool:
    """Return whether the backups, if there are any, have got the WAL up to a position in time. Raise QuorateError.

    A restore may be the only way back, so they must have the last commits of the old version.
    """
    with Session(instance.login, limits.RELOAD_S) as session:
        while session.rows(_IS_BEHIND.format(lsn)):
            if not is_wanted():
                raise Stopped("the upgrade was interrupted")
            if instance.clock.since(began_s) > limits.LONG_IDLE_S:
                return False
            link.send(ArchiveNow())
            time.sleep(limits.TICK_S)
    return True


def _remove_all(folders: list[Path]) -> None:
    for folder in folders:
        remove_folder(folder)
