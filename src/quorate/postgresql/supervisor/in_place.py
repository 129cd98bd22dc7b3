"""This node's part in each stage of a major upgrade in place. `postgresql/in_place.py` decides which one is due.

    in-place/schema/  a skeleton and its conversion
    in-place/kit      the kit, which the other members read from the primary's node
    in-place/data/    the new copy, until it is on disk and becomes a kept one; see `upgrader.py`

Nothing here writes to a file of the node's own copy.
"""

import logging
import shutil
import threading
import time
from collections.abc import Callable, Mapping
from functools import partial
from pathlib import Path

from msgspec.structs import replace

from quorate.kernel.errors import QuorateError, Refused, Stopped, TimedOut
from quorate.postgresql.channel import KIT, BeginDrain
from quorate.postgresql.health import limits
from quorate.postgresql.health.room import Room, Space
from quorate.postgresql.in_place import part_name
from quorate.postgresql.positions import Position, parse_lsn
from quorate.postgresql.programs import Programs
from quorate.postgresql.record import Record, Stage
from quorate.postgresql.session import Session
from quorate.postgresql.settings import changeable_settings
from quorate.postgresql.steps import Halted, Part
from quorate.postgresql.supervisor import skeleton
from quorate.postgresql.supervisor.checkpoints import shorten_stop
from quorate.postgresql.supervisor.conversion import remove_folder
from quorate.postgresql.supervisor.home import Note
from quorate.postgresql.supervisor.index_rebuilds import IndexRebuilds
from quorate.postgresql.supervisor.instance import Instance
from quorate.postgresql.supervisor.kit import SkeletonConverter, assemble
from quorate.postgresql.supervisor.node_link import NodeLink
from quorate.postgresql.supervisor.port_process import PortProcess
from quorate.postgresql.supervisor.upgrader import KeptCopies, end_of_commits, wait_for_archive

log = logging.getLogger("quorate.postgresql")


class InPlaceParts:
    """The main thread calls it. A second thread does one part at a time, so the election goes on meanwhile."""

    def __init__(self, instance: Instance, room: Room, link: NodeLink, port: PortProcess) -> None:
        self.part: Part | None = None
        self._instance, self._home, self._room, self._link, self._port = instance, instance.home, room, link, port
        self._kit = instance.home.path / KIT
        self._folder = self._kit.parent
        self._thread = threading.Thread()
        self._wanted_name = ""
        # Those of the primary, which lists them after its last session has ended.
        self._relations = set[str]()

    def look(self, record: Record) -> None:
        """Stop and delete what the record no longer needs. Deleting waits while clients do."""
        self._wanted_name = part_name(record)
        is_urgent = record.stage in (Stage.STOPPING, Stage.LINKING, Stage.SWITCHED)
        if not is_urgent and not self._thread.is_alive() and self._folder.exists():
            self._start(partial(remove_folder, self._folder))

    def begin(self, record: Record, versions: Mapping[int, Programs]) -> None:
        """Begin the part of the record's stage, unless earlier work is still ending."""
        if not self._thread.is_alive():
            self.part = Part(part_name(record))
            self._start(partial(self._run, self.part, record, versions))

    def _start(self, work: Callable[[], None]) -> None:
        self._thread = threading.Thread(target=work, name="in place", daemon=True)
        self._thread.start()

    def _is_wanted(self) -> bool:
        return self.part is not None and self.part.name == self._wanted_name and self._room.level < Space.TIGHT

    def _run(self, part: Part, record: Record, versions: Mapping[int, Programs]) -> None:
        try:
            self.part = replace(self._do(part, record, versions), is_done=True)
        except (QuorateError, OSError) as cause:
            failure = "its disk has too little room" if self._room.level >= Space.TIGHT else str(cause)
            self.part = replace(part, failure=failure or repr(cause))
        self._link.has_news.set()

    def _do(self, part: Part, record: Record, versions: Mapping[int, Programs]) -> Part:
        assert record.upgrade is not None, "the election has asked for it"
        if missing := [version for version in (record.version, record.upgrade.version) if version not in versions]:
            raise Refused(f"PostgreSQL {missing[0]} is not installed")
        old, new = versions[record.version], versions[record.upgrade.version]
        match record.stage:
            case Stage.REHEARSING:
                self._write_pages(record)
                return replace(part, duration_s=self._rehearse(record.upgrade.version, old, new))
            case Stage.PREPARING:
                self._write_pages(record)
                if record.primary == self._instance.setup.node:  # no client waits yet if the backups do not work
                    self._archive()
            case Stage.DRAINING:
                shorten_stop(self._instance, limits.HANDOVER_IDLE_S, self._is_wanted)
                self._port.drain(BeginDrain())
            case Stage.CLOSING:
                self._relations = skeleton.list_relations(self._instance.login)
                self._archive()
            case Stage.STOPPING:
                assert record.in_place is not None and record.in_place.checkpoint is not None, "it has halted"
                lsn = record.in_place.checkpoint.lsn
                copy = partial(skeleton.copy_stopped, relations=self._relations, checkpoint_lsn=lsn)
                system_id, digest = self._make_kit(copy, record.upgrade.version, old, new)
                return replace(part, system_id=system_id, kit=digest)
            case Stage.LINKING:
                self._link_copy(record, new)
            case Stage.SWITCHED:
                for failure in IndexRebuilds(self._instance.login).rebuild_all(is_serving=False):
                    log.warning("an index cannot be rebuilt, so no query uses it: %s", failure)
        return part

    # -- with a running server --------

    def _write_pages(self, record: Record) -> None:
        """A standby can write its pages only up to a checkpoint of the primary."""
        if record.primary != self._instance.setup.node:
            with Session(self._instance.logins.at(record), limits.CHECKPOINT_S) as primary:
                primary.rows("CHECKPOINT")
                lsn = parse_lsn(primary.value("SELECT checkpoint_lsn FROM pg_control_checkpoint()"))
            self._wait_for_replay(lsn, self._is_wanted)
        shorten_stop(self._instance, limits.HANDOVER_IDLE_S, self._is_wanted)

    def _wait_for_replay(self, lsn: int, is_wanted: Callable[[], bool]) -> None:
        """Return when the standby has replayed the record that begins at a position."""
        clock = self._instance.clock
        replayed_lsn, moved_s = 0, clock.now_s
        with Session(self._instance.login, limits.STATEMENT_S) as session:
            while (found := parse_lsn(session.value("SELECT pg_last_wal_replay_lsn()") or "0/0")) <= lsn:
                if found > replayed_lsn:
                    replayed_lsn, moved_s = found, clock.now_s
                if not is_wanted():
                    raise Stopped("the upgrade was interrupted")
                if clock.since(moved_s) > limits.STANDBY_STUCK_S:
                    raise TimedOut("its standby does not get the last checkpoint of the primary")
                time.sleep(limits.QUICK_S)

    def _archive(self) -> None:
        instance = self._instance
        if not wait_for_archive(instance, self._link, end_of_commits(instance), self._is_wanted, instance.clock.now_s):
            raise TimedOut("the backups do not get the last commits; see `quorate status`")

    def _rehearse(self, version: int, old: Programs, new: Programs) -> float:
        """Return the time of the work that the pause will have. The links lead to the holes of the skeleton."""
        began_s = self._instance.clock.now_s
        _system_id, digest = self._make_kit(
            partial(skeleton.copy_running, login=self._instance.login), version, old, new
        )
        holes, data = self._folder / "schema/old", self._folder / "data"
        assemble(self._kit, digest, old=holes, new=data, programs=new, is_wanted=self._is_wanted)
        duration_s = self._instance.clock.since(began_s)
        remove_folder(self._folder)
        return duration_s

    def halt(self, record: Record, is_wanted: Callable[[], bool]) -> Halted:
        """Stop the server cleanly. The port of a primary is closed already. Raise QuorateError."""
        assert record.in_place is not None, "the election has asked for it"
        if (checkpoint := record.in_place.checkpoint) is not None:
            self._wait_for_replay(checkpoint.lsn, is_wanted)
        self._instance.stop(limits.HANDOVER_IDLE_S, may_wait=is_wanted)
        control = self._home.control()
        if control is None or control.system_id != record.system_id or not control.is_stopped_cleanly:
            raise Refused("its server has not stopped cleanly")
        return Halted(record.epoch, Position(control.checkpoint_timeline, control.checkpoint_lsn), int(time.time()))

    # -- the kit --------

    def _make_folder(self, programs: Programs) -> None:
        """Under root, the user of the server may only pass through it."""
        remove_folder(self._folder)
        self._folder.mkdir(mode=0o700)
        if programs.account is not None:
            shutil.chown(self._folder, group=programs.account.group_id)
            self._folder.chmod(0o710)

    def _make_kit(self, copy: Callable[..., None], version: int, old: Programs, new: Programs) -> tuple[int, str]:
        """Return the result of `pack`. `copy` is one of the functions that make a skeleton."""

        def make_skeleton(target: Path) -> None:
            copy(self._home.data, target, is_wanted=self._is_wanted)
            old.give(target)

        self._make_folder(new)
        log.info("converting the schema to PostgreSQL %d", version)
        settings = changeable_settings(self._instance.setup, disk_bytes=shutil.disk_usage(self._home.path).total)
        converter = SkeletonConverter(self._folder / "schema", old, new, settings, self._is_wanted)
        converter.convert(make_skeleton, version)
        return converter.pack(self._kit)

    def _link_copy(self, record: Record, programs: Programs) -> None:
        assert record.upgrade is not None and record.in_place is not None, "the election has asked for it"
        if record.upgrade.node != self._instance.setup.node:
            self._make_folder(programs)
            with self._kit.open("wb") as file:
                for piece in self._link.read_pieces(record.upgrade.node, KIT):
                    if not self._is_wanted():
                        raise Stopped("the upgrade was interrupted")
                    file.write(piece)
        data = self._folder / "data"
        assemble(
            self._kit, record.in_place.kit, old=self._home.data, new=data, programs=programs, is_wanted=self._is_wanted
        )
        note = Note(secret=record.secret, served_system_id=record.in_place.system_id, settings=record.settings)
        KeptCopies(self._home).add_linked(data, note)
