"""A repository: the backups and the archived log of one cluster.

    cluster/identity   name and history of the cluster
    identity/HISTORY   empty; in S3, it tells the history while `cluster/identity` is in cold storage
    backups/N          a `Backup`, written after its blocks
    blocks/N-SHA256    sorted pairs, or rows of the tail of an image; first written for backup N
    log/SEGMENT        rows of the committed log; the name is a `Segment`
    keys/N-ID          the Nth key that has encrypted objects; no run may use an earlier one, or none
    moments/, wal/     with the blocks of a base backup, a real PostgreSQL; see `postgresql/formats.py`
    nodes/ID           empty; by it, nodes of 0.3.0 see that they share a directory with the one that writes
    nodes/label-N      empty; it tells a directory from any other at the same path, such as a bare mount point
    pruned/N           backups below N no longer exist
    tested/TIME        the last successful restore test
    tested/failed-TIME a later one that has found damage
    tested/postgresql-ID   a successful one has had the PostgreSQL with this system identifier
    writers/N          who writes here, and who below `histories/`; see that module

Every object is MAGIC, the SHA-256 of its name and body, and the body: compressed MessagePack. With a key, the
body is sealed with the name as its context (`base/runtime/encryption.py`), and blocks are named by a keyed hash. The
checksum tells damage from a wrong key. The identity and objects without content stay readable, and need no old key.

There are no locks. Backup N uses only its own blocks and those of backup N-1, and only one run can create it. `prune`
keeps the newest backup and all blocks with a higher number, so it removes nothing from a run that can still succeed.
Segments hold committed entries, so those of two runs may overlap but cannot disagree.
"""

import heapq
import re
import zlib
from collections import deque
from collections.abc import Callable, Container, Iterable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from datetime import UTC, datetime, timedelta
from hashlib import sha256
from io import BytesIO
from itertools import groupby, islice
from operator import itemgetter
from typing import Final, NamedTuple, TypeAlias, TypeVar

import msgspec

from quorate.base.runtime.encryption import KEY_ID_BYTES, KeyRing
from quorate.kernel.errors import Conflict, Corrupt, UsageError
from quorate.node.backups.bucket import Bucket
from quorate.node.backups.objects import Objects, Unreadable
from quorate.node.backups.pacing import CLOCK_ERROR_US_MAX
from quorate.node.backups.postgresql.formats import BaseBackup
from quorate.node.backups.progress import Progress
from quorate.node.backups.range_backup import Row
from quorate.node.process.backup_process import FORMAT_MARK
from quorate.node.server import exports

T = TypeVar("T")
Pair: TypeAlias = tuple[bytes, bytes]
Change: TypeAlias = tuple[bytes, bytes | None]

MAGIC: Final = b"quorate repository 1\n"
PAGED_MAGIC: Final = b"quorate repository 2\n"
"""Marks what older versions must refuse: pages, heads or streams of a keyspace in ranges, and backups with a cut."""
SEALED_MAGIC: Final = b"quorate repository 3\n"
"""The body is sealed, or follows `_NO_KEY`."""
POSTGRESQL_MAGIC: Final = b"quorate repository 4\n"
"""Marks a backup of a cluster with PostgreSQL, which older versions would restore without its rows."""
_MAGICS: Final = (MAGIC, PAGED_MAGIC, SEALED_MAGIC, POSTGRESQL_MAGIC)
_NO_KEY: Final = bytes(KEY_ID_BYTES)
_SECRET: Final = ("backups/", "blocks/", "log/", "moments/", "wal/")
_DAY_US: Final = 86_400_000_000
_READ_AHEAD_COUNT: Final = 6
_REFUSED_COUNT_MAX: Final = 20


class Image(msgspec.Struct):
    """The state of a part, or one node's share of a leaderless keyspace; see `exports.Opened`."""

    part: str
    # Only for a share.
    node: int
    position: int
    checksum: int
    time_us: int
    meta: bytes | None = None
    # Of the pairs that the node sent.
    digest: bytes = b""
    # Names and sizes of blocks. The first layer is a full copy; each later one has the keys that changed.
    layers: list[list[tuple[str, int]]] = []
    # In a backup with a cut, the pairs of a group are this many entries before `position`. These blocks hold them.
    tail_count: int = 0
    tail: list[tuple[str, int]] = []


class Backup(msgspec.Struct):
    """All parts of a cluster."""

    number: int
    # At the end of the backup.
    cluster: exports.Description
    images: list[Image]
    warnings: list[str]
    # The time of all keyspaces in ranges; the groups hold all decisions up to it. 0 if there is no need for one.
    cut_us: int = 0
    # The id of the key of all its blocks; empty if they are not encrypted.
    key: str = ""
    # None if the cluster runs no PostgreSQL, or after a warning if that could not be saved.
    postgresql: BaseBackup | None = None

    @property
    def logged(self) -> list[Image]:
        """The images that a log can continue; groups come first."""
        return [image for image in self.images if not image.node]

    @property
    def blocks(self) -> dict[str, int]:
        """The names and sizes of all blocks that a restore needs."""
        layers = [layer for image in self.images for layer in (*image.layers, image.tail)]
        layers += [self.postgresql.blocks] if self.postgresql else []
        return {name: size for layer in layers for name, size in layer}

    def __str__(self) -> str:
        new_bytes = sum(size for name, size in self.blocks.items() if name.startswith(f"{self.number}-"))
        sizes = f"{sum(self.blocks.values()):,} bytes, {new_bytes:,} of them new"
        sizes += f", with PostgreSQL {self.postgresql.moment.system.version}" if self.postgresql else ""
        sizes += f", encrypted with key {self.key}" if self.key else ""
        return "\n  warning: ".join(
            [f"backup {self.number} of {to_date(self.cluster.time_us)}: {sizes}", *self.warnings]
        )


class Segment(NamedTuple):
    """The log of a part after the position `since`; see `exports.Opened`."""

    position: int
    time_us: int
    since: int
    checksum: int
    row_count: int
    part: str

    def __str__(self) -> str:
        return "log/" + "-".join(map(str, self))


class Digest:
    """A hash of a sequence of pairs."""

    def __init__(self, pairs: Iterable[Pair] = ()) -> None:
        self._hash = sha256()
        for pair in pairs:
            self.add(pair)

    def add(self, pair: Pair) -> None:
        """Append a pair."""
        self._hash.update(msgspec.msgpack.encode(pair))

    def __bytes__(self) -> bytes:
        return self._hash.digest()


class Repository:
    """See the module. Methods that read raise Corrupt if an object is damaged or missing."""

    def __init__(
        self, objects: Objects, keys: KeyRing | None = None, show: Callable[[str], None] | None = None
    ) -> None:
        self.progress = Progress(show)
        self.objects = objects
        # Whether each request costs money.
        self.is_metered = isinstance(objects, Bucket)
        self.keys = keys or KeyRing()
        # How many objects with data were read that are not encrypted.
        self.plain_count = 0

    def write(self, name: str, value: object, *, has_pages: bool = False, has_postgresql: bool = False) -> int:
        """Create an object; return its size. Raise Conflict if it exists with another content."""
        body = plain = zlib.compress(msgspec.msgpack.encode(value), 1)
        if self.keys:
            body = b"".join(self.keys.seal([plain], name.encode())) if name.startswith(_SECRET) else _NO_KEY + plain
        magic = SEALED_MAGIC if self.keys else PAGED_MAGIC if has_pages else MAGIC
        if has_postgresql:
            magic, body = POSTGRESQL_MAGIC, body if self.keys else _NO_KEY + plain
        data = magic + sha256(name.encode() + body).digest() + body
        if not self.objects.create(name, data) and not self._has(name, plain):
            raise Conflict(f"another run has written {name} first; this one saved nothing")
        return len(data)

    def _has(self, name: str, plain: bytes) -> bool:
        try:
            return self._body(name) == plain
        except Corrupt:
            return False

    def write_block(self, number: int, block: object, *, has_pages: bool = False) -> tuple[str, int]:
        """Create a block for a backup; return its name and size."""
        name = f"{number}-{self.digest(msgspec.msgpack.encode(block))}"
        return name, self.write(f"blocks/{name}", block, has_pages=has_pages)

    def digest(self, data: bytes) -> str:
        """Return the hash in the name of a block."""
        return self.keys.fingerprint(data) if self.keys else sha256(data).hexdigest()

    def add(self, backup: Backup) -> None:
        """Store a backup whose blocks are written. Raise Conflict if another run was faster."""
        if has_postgresql := bool(backup.cluster.postgresql_id):
            self.objects.create(f"keys/{FORMAT_MARK}", b"")
        self.write(f"backups/{backup.number}", backup, has_pages=bool(backup.cut_us), has_postgresql=has_postgresql)
        if backup.number < self.highest("pruned"):
            raise Conflict("other runs have saved newer backups; this one saved nothing")

    def read(self, name: str, kind: type[T]) -> T:
        """Return the content of an object. Raise UsageError if its key is missing."""
        return msgspec.msgpack.decode(zlib.decompress(self._body(name)), type=kind)

    def _body(self, name: str) -> bytes:
        try:
            data = self.objects.read(name)
        except FileNotFoundError:
            raise Corrupt(f"{name} is missing from the repository") from None
        except OSError as cause:
            raise Unreadable(f"{name} cannot be read: {cause}") from cause
        body = data[len(MAGIC) + 32 :]
        digest = sha256(name.encode() + body).digest()
        if not data.startswith(tuple(magic + digest for magic in _MAGICS)):
            raise Corrupt(f"{name} in the repository is damaged, or was written by a newer version")
        if data.startswith(POSTGRESQL_MAGIC) and body.startswith(_NO_KEY):
            self.plain_count += 1
            return body.removeprefix(_NO_KEY)
        if not data.startswith((SEALED_MAGIC, POSTGRESQL_MAGIC)):
            self.plain_count += name.startswith(_SECRET)
            return body
        if not name.startswith(_SECRET):
            return body.removeprefix(_NO_KEY)
        return b"".join(self.keys.unseal(BytesIO(body), name.encode(), f"{name} in the repository"))

    def claim(self, cluster: exports.Description) -> None:
        """Assign a new repository to a cluster. Raise UsageError if it belongs to another one, or has a newer key."""
        self.require_cluster(cluster)
        self._require_newest_key()

    def require_cluster(self, cluster: exports.Description) -> None:
        """Like `claim`, but leave the keys alone. A copy of the cluster passes too; see `ownership`."""
        if not self.is_metered:
            self._require_identity(cluster)
        elif not self.objects.names("cluster") or self.objects.names("identity") != [cluster.history]:
            self._require_identity(cluster)
            self.write(f"identity/{cluster.history}", None)

    def _require_identity(self, cluster: exports.Description) -> None:
        identity = "cluster/identity"
        if not self.objects.names("cluster"):
            self.write(identity, (cluster.name, cluster.history))
            if self.objects.create(identity, self.objects.read(identity)):
                self.objects.delete(identity)
                raise UsageError("this storage ignores conditional writes (If-None-Match); use one that supports them")
        name, history = self.read(identity, tuple[str, str])
        if history != cluster.history:
            raise UsageError(
                f"the repository belongs to cluster {name!r} ({history[:8]}), not to {cluster.name!r} "
                f"({cluster.history[:8]}); nothing was saved. A new or restored cluster needs a new repository, "
                "and backups of stopped nodes need their own"
            )

    def _require_newest_key(self) -> None:
        number, newest = max((key for key in self._numbered("keys") if key[1] != FORMAT_MARK), default=(0, ""))
        if key_id := newest.partition("-")[2]:
            self.keys.require(key_id, "the repository")
        if key_id != self.keys.current:
            self.write(f"keys/{number + 1}-{self.keys.current}", None)

    def _numbered(self, folder: str) -> list[tuple[int, str]]:
        matches = (re.fullmatch(r"(\d+)(-\w+)?", name) for name in self.objects.names(folder))
        return sorted((int(match[1]), match[0]) for match in matches if match)

    def highest(self, folder: str) -> int:
        """Return the highest number in a folder, or 0."""
        return max(self._numbered(folder), default=(0, ""))[0]

    def tested_us(self, now_us: int, postgresql_id: int = 0) -> int:
        """Return the time of the last successful restore test, or 0."""
        return self.last_tests_us(now_us, postgresql_id)[0]

    def last_tests_us(self, now_us: int, postgresql_id: int = 0) -> tuple[int, int]:
        """Return when a restore test last passed, and last failed. One in the future was dated by a wrong clock.

        With the system identifier of a PostgreSQL, no test has passed until one has had that PostgreSQL.
        """
        times, names = {"": 0, "failed-": 0}, self.objects.names("tested")
        for name in names:
            if (match := re.fullmatch(r"(failed-|)(\d+)", name)) and int(match[2]) <= now_us + CLOCK_ERROR_US_MAX:
                times[match[1]] = max(times[match[1]], int(match[2]))
        if postgresql_id and f"postgresql-{postgresql_id}" not in names:
            times[""] = 0
        return times[""], times["failed-"]

    def note_test(self, time_us: int, postgresql_id: int = 0) -> None:
        """Record a successful restore test in place of all others, also those with a later date."""
        if postgresql_id:
            self.write(f"tested/postgresql-{postgresql_id}", None)
        self.write(f"tested/{time_us}", None)
        self.discard([f"tested/{name}" for time, name in self._numbered("tested") if time != time_us])
        self._forget_failed_tests()

    def note_failed_test(self, time_us: int) -> None:
        """Record a restore test that has found damage, in place of earlier such records."""
        self._forget_failed_tests()
        self.write(f"tested/failed-{time_us}", None)

    def _forget_failed_tests(self) -> None:
        self.discard([f"tested/{name}" for name in self.objects.names("tested") if name.startswith("failed-")])

    def advance(self, folder: str, number: int) -> None:
        """Add a number to a folder, and try to remove the lower ones."""
        self.write(f"{folder}/{number}", None)
        self.discard(self._below(folder, number))

    def discard(self, names: Iterable[str]) -> None:
        """Try to remove objects that do no harm if they stay."""
        with suppress(OSError):
            self._delete(names)

    def _delete(self, names: Iterable[str]) -> None:
        """Remove objects, and raise the first error afterwards. Give up if the storage seems to refuse all."""
        errors: list[OSError] = []
        for name in names:
            try:
                self.objects.delete(name)
            except OSError as cause:
                errors.append(cause)
                if len(errors) >= _REFUSED_COUNT_MAX:
                    break
        if errors:
            raise errors[0]

    def _below(self, folder: str, limit: int, kept: Container[str] = ()) -> list[str]:
        return [f"{folder}/{name}" for number, name in self._numbered(folder) if number < limit and name not in kept]

    def numbers(self) -> list[int]:
        """Return the numbers of the backups, oldest first. Raise UsageError if there are no backups."""
        lowest = self.highest("pruned")
        if numbers := [number for number, _ in self._numbered("backups") if number >= lowest]:
            return numbers
        raise UsageError("the repository has no backups; check its location")

    def backup(self, number: int) -> Backup:
        """Return a backup."""
        return self.read(f"backups/{number}", Backup)

    def newest_first(self) -> Iterator[Backup]:
        """Yield all backups."""
        return map(self.backup, reversed(self.numbers()))

    def pairs(self, image: Image) -> Iterator[Pair]:
        """Yield the pairs of an image in order, and check their digest at the end."""
        done_bytes, total_bytes = 0, sum(size for layer in image.layers for _name, size in layer)

        def changes(layer: list[tuple[str, int]]) -> Iterator[Change]:
            nonlocal done_bytes
            for name, size in layer:
                self.progress.tell(f"reading {image.part}", done_bytes := done_bytes + size, total_bytes, "bytes")
                yield from self.read(f"blocks/{name}", list[Change])

        digest = Digest()
        for pair in overlay(*map(changes, image.layers)):
            digest.add(pair)
            yield pair
        if bytes(digest) != image.digest:
            raise Corrupt(f"{image.part} in the repository differs from what the cluster sent")

    def segments(self) -> list[Segment]:
        """Return all segments, ordered by position. Ignore other files, such as a copy that ends in `.bak`."""
        pattern = re.compile(r"(\d+)-" * 5 + r"(group\.\d+|keyspace\.[\w-]+)")
        matches = (pattern.fullmatch(name) for name in self.objects.names("log"))
        return sorted(Segment._make([*map(int, match.groups()[:5]), match[6]]) for match in matches if match)

    def rows(self, chain: Iterable[Segment], since: int) -> Iterator[tuple[int, Row]]:
        """Yield each row of one part's segments after a position once, with its own position."""
        for segment, rows in self._read_each(chain):
            for index, row in enumerate(rows, segment.since + 1):
                if (position := index if is_group(segment.part) else row[1]) > since:
                    yield position, row
            since = max(since, segment.position)

    def _read_each(self, chain: Iterable[Segment]) -> Iterator[tuple[Segment, list[Row]]]:
        """Yield segments with their rows. From S3, read ahead; an error is raised only when its segment is due."""

        def read(segment: Segment) -> tuple[Segment, list[Row]]:
            return segment, self.read(str(segment), list[Row]) if segment.row_count else []

        if not self.is_metered:
            yield from map(read, chain)
            return
        with ThreadPoolExecutor(_READ_AHEAD_COUNT) as threads:
            begun = (threads.submit(read, segment) for segment in chain)
            ahead = deque(islice(begun, _READ_AHEAD_COUNT))
            while ahead:
                yield ahead.popleft().result()
                ahead.extend(islice(begun, 1))

    def prune(self, before_us: int) -> int:
        """Remove what no restore to this time or a later one needs; return the number of removed backups."""
        for oldest in self.newest_first():
            if oldest.cluster.time_us <= before_us:
                break
        return self.prune_below(oldest.number)

    def prune_below(self, number: int) -> int:
        """Remove the backups before one, and all that only they need; return how many those are."""
        numbers = self.numbers()
        number = self._with_last_base(number, numbers)
        kept = [one for one in numbers if one >= number]
        blocks: set[str] = set()
        positions: dict[str, int] = {}
        runs_postgresql = False
        for oldest in map(self.backup, reversed(kept)):
            blocks.update(oldest.blocks)
            positions.update({image.part: image.position for image in oldest.logged})
            runs_postgresql |= bool(oldest.cluster.postgresql_id)
        if self.highest("pruned") < oldest.number:
            self.advance("pruned", oldest.number)
        expired = self._below("backups", oldest.number)
        unused = self._below("blocks", numbers[-1] + 1, blocks)
        for folder in ("moments", "wal") if runs_postgresql else ():
            names = ((name.partition("-")[0], name) for name in self.objects.names(folder))
            unused += [f"{folder}/{name}" for owner, name in names if owner.isdecimal() and int(owner) < oldest.number]
        unused += self._below("unfinished", oldest.cluster.time_us - _DAY_US)
        for one in self.segments():
            start = positions.get(one.part, one.position)
            if (one.position, one.time_us) < (start, oldest.cluster.time_us):
                unused.append(str(one))
        if expired:
            self._delete(expired + unused)
        else:  # only the remains of interrupted runs, which a login without the right to delete may leave
            self.discard(unused)
        return len(numbers) - len(kept)

    def _with_last_base(self, number: int, numbers: list[int]) -> int:
        """Lower the number of the oldest backup to keep, if PostgreSQL could not be saved in it or any later one."""
        if FORMAT_MARK not in self.objects.names("keys"):
            return number
        for backup in map(self.backup, reversed(numbers)):
            if backup.postgresql is not None:
                return min(number, backup.number)
        return number


def overlay(*layers: Iterable[Change]) -> Iterator[Pair]:
    """Merge sorted layers. The last value of a key wins, and None deletes it."""
    for key, changes in groupby(heapq.merge(*layers, key=itemgetter(0)), itemgetter(0)):
        if (value := list(changes)[-1][1]) is not None:
            yield key, value


def is_group(part: str) -> bool:
    """Return whether a part is one of the shared groups."""
    return part.startswith("group.")


def to_date(time_us: int) -> str:
    """Return a time as `--before` accepts it."""
    return f"{datetime.fromtimestamp(0, UTC) + timedelta(microseconds=time_us):%Y-%m-%dT%H:%M:%S.%fZ}"
