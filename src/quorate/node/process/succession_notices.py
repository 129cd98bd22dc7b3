"""The notices by which a repository tells its cluster that a restored one has taken its place.

`replaced/TIME` is the magic and a `Succession`, sealed if the repository has a key. A node that has a key ignores any
other notice, so the right to write to the bucket is not enough to stop it. Earlier releases ignore the folder.
"""

import contextlib
import logging
import subprocess
import sys
from collections.abc import Iterable
from io import BytesIO
from pathlib import Path
from typing import Final

from quorate.base.runtime.encryption import KeyRing
from quorate.kernel import Codec, Malformed
from quorate.kernel.errors import Corrupt, UsageError
from quorate.node.process.backup_process import child_environment
from quorate.node.replication import Succession
from quorate.node.server import Backups

log = logging.getLogger("quorate.founding")

FOLDER: Final = "replaced"
OBJECTS: Final[Codec[dict[str, bytes]]] = Codec(dict[str, bytes])
"""The output of the child process that reads a bucket: the content of each notice, by its name."""
_MAGIC: Final = b"quorate succession 1\n"
_SUCCESSION: Final[Codec[Succession]] = Codec(Succession)
_NOTICE_COUNT_MAX: Final = 16
_CHILD_S_MAX: Final = 60


def notice_of(succession: Succession, keys: KeyRing) -> tuple[str, bytes]:
    """Return the name and the content of an object."""
    body = [_SUCCESSION.encode(succession)]
    return f"{FOLDER}/{succession.time_us}", b"".join([_MAGIC, *(keys.seal(body, _MAGIC) if keys else body)])


def newest_notices(names: Iterable[str]) -> list[str]:
    """Return the names in the folder that are worth reading."""
    return sorted(filter(str.isdecimal, names), key=int)[-_NOTICE_COUNT_MAX:]


def read_notices(settings: Backups) -> list[Succession]:
    """Return the valid notices. Raise OSError or UsageError if the repository or the key cannot be read.

    This blocks, and forever if a network file system hangs.
    """
    keys, found = KeyRing(settings.key), []
    objects = _read_bucket(settings) if "://" in settings.repository else _read_directory(Path(settings.repository))
    for name, data in objects.items():
        try:
            found.append(_opened(data, keys))
        except (Corrupt, Malformed, UsageError) as cause:
            log.debug("ignoring %s/%s in the repository: %s", FOLDER, name, cause)
    return found


def _opened(data: bytes, keys: KeyRing) -> Succession:
    if not data.startswith(_MAGIC):
        raise Malformed("it is damaged, or was written by a newer version")
    body = data.removeprefix(_MAGIC)
    return _SUCCESSION.decode(b"".join(keys.unseal(BytesIO(body), _MAGIC, "it")) if keys else body)


def _read_directory(repository: Path) -> dict[str, bytes]:
    with contextlib.suppress(FileNotFoundError):
        names = newest_notices(path.name for path in (repository / FOLDER).iterdir())
        return {name: (repository / FOLDER / name).read_bytes() for name in names}
    return {}


def _read_bucket(settings: Backups) -> dict[str, bytes]:
    """Use a child process, because the client of S3 takes its login from the environment."""
    try:
        child = subprocess.run(
            [sys.executable, "-P", "-m", "quorate.node.backups.notice_reader", settings.repository],
            env=child_environment(settings),
            stdin=subprocess.DEVNULL,
            capture_output=True,
            timeout=_CHILD_S_MAX,
            check=False,
        )
    except subprocess.TimeoutExpired:
        raise OSError(f"it has not answered for {_CHILD_S_MAX} s") from None
    if child.returncode:
        raise OSError(child.stderr.decode(errors="replace").strip().rpartition("\n")[2] or "its reader was killed")
    return OBJECTS.decode(child.stdout)
