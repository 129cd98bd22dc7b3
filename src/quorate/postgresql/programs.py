"""Finds an installation of PostgreSQL, and runs its programs as a user that it accepts."""

import os
import pwd
import shutil
import subprocess
from dataclasses import dataclass
from pathlib import Path
from typing import Any, Final

from quorate.base.system.operating_system import backends_die_first
from quorate.kernel.errors import UsageError
from quorate.kernel.missing_programs import NotInstalled

# The user and group without rights that Linux distributions have.
_UNPRIVILEGED_ID: Final = 65_534
_TOOL_TIMEOUT_S: Final = 300.0


def installed_directories() -> list[Path]:
    """Return the folders with a server's programs: that of the PATH, then those of distributions, newest first."""
    of_debian = {path.parts[-3]: path for path in Path("/usr/lib/postgresql").glob("[0-9]*/bin/initdb")}
    of_red_hat = {path.parts[-3].removeprefix("pgsql-"): path for path in Path("/usr").glob("pgsql-[0-9]*/bin/initdb")}
    by_version = of_red_hat | of_debian
    found = [by_version[version] for version in sorted(by_version, key=float, reverse=True)]
    if on_path := shutil.which("initdb"):
        found.insert(0, Path(on_path))
    return list(dict.fromkeys(path.resolve().parent for path in found))


@dataclass(frozen=True)
class Account:
    """The user of a server that root starts, because PostgreSQL refuses to run as root."""

    name: str
    user_id: int
    group_id: int

    @staticmethod
    def needed() -> "Account | None":
        """Return the account for a server of this process, or None if it can have the user of the process."""
        if os.geteuid() != 0:
            return None
        try:
            entry = pwd.getpwnam("postgres")
        except KeyError:
            names = (entry.pw_name for entry in pwd.getpwall() if entry.pw_uid == _UNPRIVILEGED_ID)
            return Account(next(names, str(_UNPRIVILEGED_ID)), _UNPRIVILEGED_ID, _UNPRIVILEGED_ID)
        return Account(entry.pw_name, entry.pw_uid, entry.pw_gid)


class Programs:
    """One installation.

    Args:
        directory: the folder of `initdb` and `postgres`; by default the first of `installed_directories`.

    Raises:
        NotInstalled: there is none.
    """

    def __init__(self, directory: Path | None = None) -> None:
        if directory is None:
            directory = next(iter(installed_directories()), None)
        if directory is None:
            raise NotInstalled("initdb is not on the PATH", package="postgresql")
        self.directory = directory
        self.account = Account.needed()

    def path(self, name: str) -> str:
        """Return the path of a program."""
        return str(self.directory / name)

    def process_options(self) -> dict[str, Any]:
        """Return the arguments of `subprocess` for a program: its user, and no settings for the user's own servers."""
        environment = {name: value for name, value in os.environ.items() if not name.startswith("PG")}
        environment.pop("NOTIFY_SOCKET", None)  # or the server would tell systemd that the node starts and stops
        options: dict[str, Any] = {"env": environment | backends_die_first() | {"LC_ALL": "C"}, "cwd": "/"}
        if self.account is not None:
            options.update(user=self.account.user_id, group=self.account.group_id, extra_groups=[])
            # A subscription with TLS looks for certificates there, and fails if it may not enter root's home.
            options["env"]["HOME"] = "/"
        return options

    def run(self, name: str, *arguments: str | Path, given: bytes = b"", as_caller: bool = False) -> str:
        """Run a program, and return its output. Raise UsageError if it fails.

        With `as_caller`, it has the user and the working directory of this process, and so can read the same files.
        """
        options = self.process_options()
        if as_caller:
            options = {"env": options["env"]}
        try:
            done = subprocess.run(
                [self.path(name), *arguments],
                input=given,
                capture_output=True,
                timeout=_TOOL_TIMEOUT_S,
                check=False,
                **options,
            )
        except subprocess.TimeoutExpired as cause:
            raise UsageError(f"{name} of PostgreSQL took more than {_TOOL_TIMEOUT_S:.0f} s") from cause
        if done.returncode:
            raise UsageError(f"{name} of PostgreSQL failed: {done.stderr.decode(errors='replace').strip()}")
        return str(done.stdout.decode(errors="replace"))

    def has_setting(self, name: str) -> bool:
        """Return whether the server knows a setting. This needs no data directory."""
        # It reads its options before it looks for its files.
        try:
            self.run("postgres", "-c", f"{name}=", "-D", os.devnull, "-C", name)
        except UsageError as cause:
            return "unrecognized configuration parameter" not in str(cause)
        return True

    def can_enter(self, directory: Path) -> bool:
        """Return whether the user of the server can enter a directory."""
        return subprocess.run(["test", "-x", directory], check=False, **self.process_options()).returncode == 0

    def give(self, *paths: Path) -> None:
        """Make the user of the server the owner of some files or folders, with all that they contain."""
        if self.account is not None:
            subprocess.run(["chown", "-R", f"{self.account.user_id}:{self.account.group_id}", *paths], check=True)

    def create_throwaway(self, data: Path, settings: str, *options: str) -> None:
        """Create a data directory for a test, in which `postgres` needs no password. `options` go to `initdb`."""
        self.run("initdb", "-D", data, "-A", "trust", "-U", "postgres", "-E", "UTF8", "--locale=C", "-N", *options)
        with (data / "postgresql.conf").open("a", encoding="utf-8") as file:
            file.write(settings)
