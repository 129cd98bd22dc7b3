"""Finds the versions of PostgreSQL that a cluster can run, and says what to do if there is none."""

import os
import re
import shutil
from pathlib import Path
from typing import Final

from quorate.kernel.errors import UsageError
from quorate.postgresql.programs import Programs, installed_directories

SUPPORTED_VERSIONS: Final = range(15, 19)
_NEEDED_PROGRAMS: Final = ("postgres", "initdb", "pg_basebackup", "pg_rewind", "pg_controldata")


def _directories(configured: str) -> list[Path]:
    return [*map(Path, configured.split(os.pathsep))] if configured else installed_directories()


def find_versions(configured: str = "") -> dict[int, Programs]:
    """Return the installations that work, by their major versions. `configured` has the only folders to look in."""
    found: dict[int, Programs] = {}
    for programs in map(Programs, _directories(configured)):
        is_complete = all(Path(programs.path(name)).exists() for name in _NEEDED_PROGRAMS)
        if is_complete and (version := _version_of(programs)) in SUPPORTED_VERSIONS:
            found.setdefault(version, programs)
    return found


def _version_of(programs: Programs) -> int:
    """Return 0 if its server does not run."""
    try:
        match = re.search(r"\(PostgreSQL\) (\d+)", programs.run("postgres", "--version"))
    except UsageError, OSError:
        return 0
    return int(match[1]) if match else 0


def why_unsupported(version: int) -> str:
    """Return the message for a major version that is too new."""
    return (
        f"PostgreSQL {version} is not supported yet: Quorate reads its control file, WAL and log, and the tests of "
        f"failovers and restores have run only up to version {SUPPORTED_VERSIONS[-1]}"
    )


def why_missing(configured: str, version: int = 0) -> str:
    """Return the message for a machine that lacks a major version, or with 0 all of them."""
    for programs in map(Programs, _directories(configured)):
        if programs.directory.exists() and (obstacle := why_closed(programs, programs.directory)):
            return obstacle
    newest = max(map(_version_of, map(Programs, _directories(configured))), default=0)
    note = f". {why_unsupported(newest)}" if newest > SUPPORTED_VERSIONS[-1] else ""
    wanted = str(version) if version else f"{SUPPORTED_VERSIONS[0]} to {SUPPORTED_VERSIONS[-1]}"
    if configured:
        return f"postgresql.programs: {configured} lacks the programs of PostgreSQL {wanted}{note}"
    conda = f"micromamba install -c conda-forge postgresql={version or SUPPORTED_VERSIONS[-1]}"
    commands = {
        "apt-get": f"sudo apt-get install postgresql-{version}" if version else "sudo apt-get install postgresql",
        "dnf": f"sudo dnf install postgresql{version or ''}-server postgresql{version or ''}-contrib",
        "brew": f"brew install postgresql@{version or SUPPORTED_VERSIONS[-1]}",
    }
    own = [f"`{command}`" for tool, command in commands.items() if shutil.which(tool)]
    return f"PostgreSQL {wanted} is not installed; run {' or '.join([*own[:1], f'`{conda}`'])}{note}"


def why_closed(programs: Programs, directory: Path) -> str:
    """Return why the user of the server cannot reach a directory, which need not exist yet; empty if it can."""
    if programs.account is None:
        return ""
    for ancestor in reversed((directory.resolve(), *directory.resolve().parents)):
        if ancestor.exists() and not programs.can_enter(ancestor):
            return (
                f"PostgreSQL refuses root, so it runs as the user {programs.account.name}, who cannot enter "
                f"{ancestor}. Use a directory outside of it, or run `chmod o+x {ancestor}`"
            )
    return ""


def require_runnable(configured: str, directory: Path) -> None:
    """Raise UsageError unless this machine can run a server whose files are below a directory."""
    if not (versions := find_versions(configured)):
        raise UsageError(why_missing(configured))
    if obstacle := why_closed(versions[max(versions)], directory):
        raise UsageError(obstacle)
