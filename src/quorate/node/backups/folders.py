"""Objects that are filed under the number of a backup, and listings that read only some of those numbers.

    FOLDER/NUMBER/NAME   format 5. The number has ten digits, so S3 lists the numbers in order
    FOLDER/NUMBER-NAME   earlier formats. No number begins with 0, so these names follow all of format 5

Other names, such as a copy that ends in `.bak`, are for the callers to ignore.
"""

import math
import re
from collections import deque
from collections.abc import Iterator, Mapping
from itertools import takewhile
from typing import Final

from quorate.node.backups.objects import Objects

LOG: Final = "archive/log"
WAL: Final = "archive/wal"
MOMENTS: Final = "archive/moments"
_FILED: Final = re.compile(r"(\d{10})/([^/]+)")
_FLAT: Final = re.compile(r"([1-9]\d*)-([^/]+)")
_BEFORE_FLAT: Final = "1"
# One page of a listing in S3. After this many names that are not wanted, a new listing is cheaper.
_SKIPPED_COUNT_MAX: Final = 1_000


def filed_name(number: int, name: str) -> str:
    """Return a name of format 5, without its folder."""
    return f"{number:010}/{name}"


def split_name(name: str) -> tuple[int, str]:
    """Return the number and the rest of a name of any format."""
    match = _FILED.fullmatch(name) or _FLAT.fullmatch(name)
    assert match is not None, f"{name} was written under a number"
    return int(match[1]), match[2]


def filed(objects: Objects, folder: str, first: int = 0, last: float = math.inf) -> Iterator[tuple[int, str]]:
    """Yield the number and the rest of each name of format 5 in a span of numbers, in the order of the numbers."""
    if last < max(first, 0):
        return
    for name in objects.scan(folder, filed_name(max(first, 0), "")):
        match = _FILED.fullmatch(name)
        if name >= _BEFORE_FLAT or (match and int(match[1]) > last):
            return
        if match:
            yield int(match[1]), match[2]


def flat(objects: Objects, folder: str) -> Iterator[tuple[int, str]]:
    """Yield the number and the rest of all names of earlier formats."""
    matches = map(_FLAT.fullmatch, objects.scan(folder, _BEFORE_FLAT))
    return ((int(match[1]), match[2]) for match in matches if match)


def flat_of(objects: Objects, folder: str, number: int) -> Iterator[str]:
    """Yield the rest of the names of earlier formats that have one number."""
    prefix = f"{number}-"
    names = takewhile(lambda name: name.startswith(prefix), objects.scan(folder, prefix))
    return (name.removeprefix(prefix) for name in names)


def missing_blocks(objects: Objects, sizes: Mapping[str, int]) -> list[str]:
    """Return those of some blocks that are absent or have another size. This skips the blocks of other backups."""
    wanted, missing = deque(sorted(sizes)), []
    while wanted:
        skipped_count = 0
        for name, size in objects.scan_sizes("blocks", wanted[0][:-1]):
            while wanted and wanted[0] < name:
                missing.append(wanted.popleft())
            if wanted and wanted[0] == name:
                skipped_count = 0
                if size != sizes[wanted.popleft()]:
                    missing.append(name)
            else:
                skipped_count += 1
            if not wanted or (skipped_count >= _SKIPPED_COUNT_MAX and name <= wanted[0][:-1]):
                break
        else:
            return [*missing, *wanted]
    return missing
