"""Finds and runs the client programs of PostgreSQL. Unlike our own client, they know every kind of URL and login."""

import contextlib
import os
import re
import shutil
import subprocess
import tempfile
from collections.abc import Callable, Mapping, Sequence
from pathlib import Path
from typing import IO, Final, NamedTuple

from quorate.kernel.errors import Refused, UsageError
from quorate.postgresql.programs import installed_directories

_PROGRAMS: Final = ("psql", "pg_dump", "pg_restore")
_PSQL_OPTIONS: Final = ("--no-psqlrc", "--quiet", "--no-align", "--tuples-only", "--set=ON_ERROR_STOP=1")
_BLOCK_BYTES: Final = 1 << 20
# The programs of version 17 begin a script with this line, which earlier servers refuse.
_NEWER_LINE: Final = b"\nSET transaction_timeout = 0;\n"
_NO_TRANSACTION_TIMEOUT: Final = r"""SELECT 'SET transaction_timeout = 0' FROM pg_catalog.pg_settings
WHERE name = 'transaction_timeout'
\gexec
"""
_HEADER_BYTES: Final = 1_024


class Place(NamedTuple):
    """A database, as the client programs reach it."""

    # For messages, which must not show a password.
    title: str
    # A URL, or a list of keywords.
    connection: str
    variables: Mapping[str, str]


class Clients(NamedTuple):
    """The programs of one major version."""

    directory: Path
    version: int
    minor_version: int = 0

    def run(self, name: str, place: Place, *arguments: str, given: str = "") -> str:
        """Run a program that connects to a database, and return its output. Raise Refused if it fails."""
        command = [str(self.directory / name), f"--dbname={place.connection}", *arguments]
        done = subprocess.run(command, input=given.encode(), capture_output=True, env=place.variables, check=False)
        if done.returncode:
            raise Refused(f"{place.title}: {_error_in(done.stderr)}")
        return done.stdout.decode(errors="replace")

    def query(self, place: Place, script: str) -> str:
        """Run a script of psql, and return the rows as lines."""
        return self.run(
            "psql", place, *_PSQL_OPTIONS, given=f"SET client_encoding = 'UTF8';\n{_NO_TRANSACTION_TIMEOUT}{script}"
        )

    def contents_of(self, archive: Path) -> list[str]:
        """Return the entries of a file that `pg_dump` has written."""
        listing = subprocess.run([self.directory / "pg_restore", "--list", archive], capture_output=True, check=False)
        if listing.returncode:
            raise Refused(_error_in(listing.stderr))
        return [line for line in listing.stdout.decode(errors="replace").splitlines() if not line.startswith(";")]

    def pipe(self, command: Sequence[str], source: Place, target: Place, on_bytes: Callable[[int], None]) -> None:
        """Run a program that prints SQL, and run that SQL in another database. Raise Refused if either fails."""
        name, *arguments = command
        psql = [str(self.directory / "psql"), f"--dbname={target.connection}", *_PSQL_OPTIONS]
        pipe, null = subprocess.PIPE, subprocess.DEVNULL
        with contextlib.ExitStack() as stack:
            errors = [stack.enter_context(tempfile.TemporaryFile()) for _ in range(2)]
            reader = stack.enter_context(
                subprocess.Popen(
                    [self.directory / name, *arguments], stdout=pipe, stderr=errors[0], env=source.variables
                )
            )
            stack.callback(reader.kill)
            writer = stack.enter_context(
                subprocess.Popen(psql, stdin=pipe, stdout=null, stderr=errors[1], env=target.variables)
            )
            stack.callback(writer.kill)
            assert reader.stdout is not None and writer.stdin is not None, "both are pipes"
            is_complete = _has_relayed(reader.stdout, writer.stdin, on_bytes)
            # A script that breaks off may also make psql fail, so the error of its writer comes first.
            if is_complete and reader.wait():
                raise Refused(f"{source.title}: {_error_in_file(errors[0])}")
            if writer.wait() or not is_complete:
                raise Refused(f"{target.title}: {_error_in_file(errors[1])}")


def _has_relayed(script: IO[bytes], psql: IO[bytes], on_bytes: Callable[[int], None]) -> bool:
    """Return False if psql has ended before the script."""
    try:
        with psql:
            psql.write(_NO_TRANSACTION_TIMEOUT.encode())
            block = script.read(_HEADER_BYTES).replace(_NEWER_LINE, b"\n", 1)
            while block:
                psql.write(block)
                on_bytes(len(block))
                block = script.read(_BLOCK_BYTES)
    except BrokenPipeError:
        return False
    return True


def _error_in(output: bytes) -> str:
    lines = [line.strip() for line in output.decode(errors="replace").splitlines()]
    first = next((place for place, line in enumerate(lines) if re.search("error|ERROR|FATAL", line)), 0)
    return " ".join(lines[first:])[:1_000] or "the program has ended without a message"


def _error_in_file(file: IO[bytes]) -> str:
    file.seek(0)
    return _error_in(file.read())


def installed_clients() -> list[Clients]:
    """Return the latest installation of each major version, the oldest first. Raise UsageError if there is none."""
    directories = [*installed_directories(), *Path("/usr/lib/postgresql").glob("[0-9]*/bin")]
    directories += map(Path, os.get_exec_path())
    found: dict[int, Clients] = {}
    for directory in dict.fromkeys(directories):
        if all(shutil.which(name, path=directory) for name in _PROGRAMS):
            printed = subprocess.run([directory / "pg_dump", "--version"], capture_output=True, text=True, check=False)
            if match := re.search(r"\(PostgreSQL\) (\d+)(?:\.(\d+))?", printed.stdout):
                clients = Clients(directory, int(match[1]), int(match[2] or 0))
                found[clients.version] = max(
                    found.get(clients.version, clients), clients, key=lambda one: one.minor_version
                )
    if not found:
        raise UsageError("psql, pg_dump and pg_restore are not on the PATH; install the package postgresql-client")
    return [found[version] for version in sorted(found)]


def choose_clients(installed: list[Clients], *, source_version: int, target_version: int) -> Clients:
    """Return the source's own, or else those that are closest to the target. Raise UsageError if none can read it.

    A later major version does not understand what a minor version has added to the source since its own release.
    """
    able = [clients for clients in installed if clients.version >= source_version]
    if not able:
        raise UsageError(
            f"the source runs PostgreSQL {source_version}, but pg_dump on this machine has version "
            f"{installed[-1].version}; install the package postgresql-client-{target_version}"
        )
    if able[0].version == source_version:
        return able[0]
    return min(able, key=lambda clients: (clients.version > target_version, abs(clients.version - target_version)))
