"""The settings file of the server: what its start, its role and its slots or subscriptions need."""

import re
import shutil
from collections.abc import Callable

import msgspec

from quorate.postgresql.channel import Setup, Tuned
from quorate.postgresql.programs import Programs
from quorate.postgresql.settings import (
    NO_STANDBY,
    OF_THE_PRIMARY,
    changeable_settings,
    held_wal_size,
    server_settings,
    settings_text,
    why_refused,
)
from quorate.postgresql.statement_library import with_library
from quorate.postgresql.supervisor.home import Home


class ServerSettings:
    """`reload` has a running server read its files again."""

    def __init__(
        self, setup: Setup, home: Home, reload: Callable[[], None], *, cluster_name: str, log_name: str
    ) -> None:
        self.path = home.path / "postgresql.conf"
        # The setup whose settings the server has read.
        self.loaded = setup
        self.tuned: Tuned | None = None
        self._home, self._reload, self._cluster_name, self._log_name = home, reload, cluster_name, log_name
        self._programs: Programs | None = None
        self._of_start: dict[str, str] = {}
        self._of_role: dict[str, str] = {}
        self._of_streams: dict[str, str] = {}
        self._holds_wal = False

    def allows_logical_slots(self) -> bool:
        """Return whether the server starts with one. Some raise the level of their WAL for a slot by themselves."""
        assert self._programs is not None, "its run has begun"
        return self._of_start.get("wal_level") == "logical" or self._programs.has_setting("effective_wal_level")

    def begin_run(self, setup: Setup, programs: Programs) -> None:
        """Choose those of a standby without a primary. `change` writes them."""
        self.loaded, self._programs, self._of_start = setup, programs, self._settings_of(setup, programs)
        self._of_role, self._of_streams = {"synchronous_standby_names": NO_STANDBY}, {}
        self._holds_wal = True
        self.note()

    def remove_source(self) -> bool:
        """Take the primary of a standby away, with its copies of slots. Return whether it has had one."""
        if had_source := bool(self._of_role.get("primary_conninfo")):
            self._of_streams = {}
            self.change(primary_conninfo="", primary_slot_name="")
        return had_source

    def has_foreign(self) -> bool:
        """Return whether a superuser has run ALTER SYSTEM."""
        return (self._home.data / "postgresql.auto.conf").stat().st_size > 0

    def change(self, **of_role: str) -> None:
        """Change some settings of this run, and have the server read its files again."""
        self._of_role |= of_role
        settings = self._of_start | self._of_streams | self._of_role
        if self._holds_wal:
            settings["wal_keep_size"] = held_wal_size(settings)
        self._home.write(self.path, settings_text(settings))
        self._reload()

    def hold_wal(self, *, is_needed: bool) -> None:
        """Keep the server from removing old WAL, within the limit of a slot, or allow that again.

        A rewind needs the WAL since the last common checkpoint on both copies. No slot holds that: those of a new
        primary begin at its own first checkpoint, and those of a deposed one at the fork.
        """
        if is_needed != self._holds_wal:
            self._holds_wal = is_needed
            self.change()

    def mute_feedback(self, *, is_needed: bool) -> None:
        """Keep a standby from holding dead rows on its primary, or follow the settings again."""
        if is_needed != ("hot_standby_feedback" in self._of_role):
            self._of_role.pop("hot_standby_feedback", None)
            self.change(**({"hot_standby_feedback": "off"} if is_needed else {}))

    def change_streams(self, settings: dict[str, str]) -> None:
        """Replace the settings for copies of slots, or for subscriptions. They last until the next fence."""
        if settings != self._of_streams:
            self._of_streams = settings
            self.change()

    def _settings_of(self, setup: Setup, programs: Programs) -> dict[str, str]:
        home = self._home
        settings = server_settings(setup, version=home.version(), disk_bytes=shutil.disk_usage(home.path).total)
        settings = with_library(settings, programs)
        settings |= {"cluster_name": self._cluster_name, "hba_file": str(home.path / "pg_hba.conf")}
        settings["ident_file"] = str(home.path / "pg_ident.conf")
        settings |= {"log_directory": str(home.path), "log_filename": self._log_name}  # for `logging_collector`
        if setup.certificate:
            files = {"ssl_cert_file": str(home.path / "server.pem"), "ssl_key_file": str(home.path / "server.key")}
            settings |= {"ssl": "on", **files}
        control = programs.run("pg_controldata", "-D", home.data)
        for label, of_primary in re.findall(r"(?m)^(\w+ setting): +(\d+)$", control):
            if label in OF_THE_PRIMARY:
                name, default = OF_THE_PRIMARY[label]
                settings[name] = str(max(int(of_primary), int(settings.get(name, default))))
        return settings

    def check(self, setup: Setup) -> None:
        """Raise UsageError if the running server would refuse a name or a value."""
        assert self._programs is not None, "it was started"
        file, programs = self._home.path / "postgresql.next.conf", self._programs
        self._home.write(file, settings_text(self._settings_of(setup, programs)))
        try:
            programs.run("postgres", "-D", self._home.data, "-c", f"config_file={file}", "-C", "port")
        finally:
            file.unlink()

    def load(self, setup: Setup, **further: str) -> None:
        """Have the running server read the settings of a setup."""
        assert self._programs is not None, "it was started"
        self.loaded, self._of_start = setup, self._settings_of(setup, self._programs) | further
        self.change()

    def note(self, awaiting_restart: tuple[str, ...] = ()) -> None:
        """Make `tuned` describe the loaded settings."""
        values = changeable_settings(self.loaded, disk_bytes=shutil.disk_usage(self._home.path).total)
        limits = {
            name: values.get(name, str(default))
            for name, default in OF_THE_PRIMARY.values()
            if not why_refused(name, "0")
        }
        raised = {
            name: self._of_start[name] for name, value in limits.items() if int(self._of_start[name]) > int(value)
        }
        self.tuned = Tuned(
            cluster=self.loaded.cluster_settings,
            awaiting_restart=awaiting_restart,
            values=values | raised,
            of_file=tuple(self.loaded.settings),
            of_primary=tuple(raised),
        )

    def note_refusal(self, reason: str) -> str:
        """Note that the server cannot start with them, and return the reason."""
        self.tuned = self.tuned and msgspec.structs.replace(self.tuned, refusal=reason)
        return reason
