"""Which versions of the hosts' files a directory of `init` has had, or has replaced.

Any other version on a host may be from a newer copy of the directory.
"""

from collections.abc import Iterable, Sequence
from pathlib import Path
from typing import Final

from quorate.cli.deploy.hosts import Found, checksum_line
from quorate.cli.deploy.nodes import Wanted

# Version 1 has the lines of sha256sum.
_FILE: Final = "deployed-1"


def known_in(directory: Path, nodes: Sequence[Wanted]) -> frozenset[str]:
    """Return the checksums that a directory has recorded, and those of its present files."""
    path = directory / _FILE
    recorded = path.read_text(encoding="utf-8").splitlines() if path.exists() else []
    return frozenset([*recorded, *(checksum_line(*file) for wanted in nodes for file in wanted.files.items())])


def record(directory: Path, known: Iterable[str], hosts: Sequence[Found]) -> None:
    """Write them before any host changes. Those of the hosts count too, so an interrupted run can be repeated."""
    lines = {*known, *(line for found in hosts for line in found.all("file"))}
    (directory / _FILE).write_text("".join(f"{line}\n" for line in sorted(lines)), encoding="utf-8")
