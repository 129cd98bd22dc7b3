"""A repository: the backups and the archived log of one cluster.

    cluster/identity   name and history of the cluster
    identity/HISTORY   empty; in S3, it tells the history while `cluster/identity` is in cold storage
    backups/N          a `Backup`, written after its blocks
    blocks/N/HASH      pairs, rows of the tail of an image, or part of a base backup; first written for backup N
    archive/log/N/SEGMENT   rows of the committed log, archived while N was the newest backup; the name is a `Segment`
    archive/wal/, archive/moments/   the same for a real PostgreSQL; see `postgresql/formats.py`
    keys/N-ID          the Nth key that has encrypted objects; no run may use an earlier one, or none
    nodes/ID           empty; by it, nodes of 0.3.0 see that they share a directory with the one that writes
    nodes/label-N      empty; it tells a directory from any other at the same path, such as a bare mount point
    pruned/N           backups below N no longer exist
    tested/TIME        the last successful restore test
    tested/failed-TIME a later one that has found damage
    tested/failed-TIME-renewed   since that one, a base backup was taken that shares no block with earlier ones
    tested/postgresql-ID   a successful one has had the PostgreSQL with this system identifier
    writers/N          who writes here, and who below `histories/`; see that module

That is format 5. A repository gets it with PostgreSQL or an archived log, when no node can return to 0.5.0.
Earlier formats have `blocks/N-SHA256`, `log/SEGMENT`, `wal/` and `moments/`. One repository may have both kinds.

Every object is MAGIC, the SHA-256 of its name and body, and the body: compressed MessagePack. With a key, the
body is sealed with the name as its context (`base/runtime/encryption.py`), and blocks are named by a keyed hash. The
checksum tells damage from a wrong key. The identity and objects without content stay readable, and need no old key.

No backup shares a block whose own backup was pruned. So no kept backup needs an object that is older than 2.5 times
`keep` and four times `every`, apart from the small marks. Readers do without those, and writers create them again.

There are no locks. Backup N uses only its own blocks, those that backup N-1 names, and in format 5 those that an
interrupted run has left under N-1. Only one run can create it. `prune` keeps all of those for the backup after the
newest one, so it removes nothing from a run that can still succeed.
Segments hold committed entries, so those of two runs may overlap but cannot disagree.
"""

import heapq
import re
import zlib
from collections import deque
from collections.abc import Callable, Iterable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from functools import cached_property
from hashlib import sha256
from io import BytesIO
from itertools import groupby, islice, takewhile
from operator import itemgetter
from typing import Final, NamedTuple, TypeAlias, TypeVar

import msgspec

from quorate.base.common.backup_spans import to_date as to_date  # noqa: PLC0414  (most readers need both)
from quorate.base.runtime.encryption import KEY_ID_BYTES, KeyRing
from quorate.kernel.errors import Conflict, Corrupt, UsageError
from quorate.node.backups import folders
from quorate.node.backups.bucket import Bucket
from quorate.node.backups.compression import compress, decompress
from quorate.node.backups.objects import Objects, Unreadable
from quorate.node.backups.pacing import CLOCK_ERROR_US_MAX
from quorate.node.backups.postgresql.formats import BaseBackup
from quorate.node.backups.progress import Progress
from quorate.node.backups.range_backup import Row
from quorate.node.process.backup_process import FORMAT_4_MARK, FORMAT_5_MARK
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
CONTINUOUS_MAGIC: Final = b"quorate repository 5\n"
"""Like format 4, with zstd in place of zlib."""
CONTINUOUS: Final = 5
"""The format in which the WAL is one archive, and backups share their base backups."""
_CLUSTER_FORMAT_OF_CONTINUOUS: Final = 6
_MAGICS: Final = (MAGIC, PAGED_MAGIC, SEALED_MAGIC, POSTGRESQL_MAGIC, CONTINUOUS_MAGIC)
_HEADER_BYTES: Final = len(MAGIC) + sha256().digest_size
_NO_KEY: Final = bytes(KEY_ID_BYTES)
_SECRET: Final = ("backups/", "blocks/", "archive/", "log/", "moments/", "wal/")
_IDENTITY: Final = "cluster/identity"
_SEGMENT_NAME: Final = re.compile(r"(\d+)-" * 5 + r"(group\.\d+|keyspace\.[\w-]+)")
# The `Segment.folder` of formats before 5.
FLAT: Final = -1
_READ_AHEAD_COUNT: Final = 6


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

    @property
    def base_number(self) -> int:
        """The backup that has taken its base backup of PostgreSQL; its own number if it has none."""
        return (self.postgresql.base_number if self.postgresql else 0) or self.number

    def __str__(self) -> str:
        blocks = self.blocks
        new_bytes = sum(size for name, size in blocks.items() if folders.split_name(name)[0] == self.number)
        sizes = f"{sum(blocks.values()):,} bytes, {new_bytes:,} of them new"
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
    # The backup under which it is filed. Any backup may need it.
    folder: int = FLAT

    @classmethod
    def parse(cls, name: str, folder: int = FLAT) -> "Segment | None":
        """Return None for another file, such as a copy that ends in `.bak`."""
        match = _SEGMENT_NAME.fullmatch(name)
        return cls._make([*map(int, match.groups()[:5]), match[6], folder]) if match else None

    def __str__(self) -> str:
        name = "-".join(map(str, self[:-1]))
        return f"log/{name}" if self.folder == FLAT else f"{folders.LOG}/{folders.filed_name(self.folder, name)}"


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
        # The highest format that is written; `claim` and `numbers` learn it. Readers accept all formats.
        self.format = 4

    def write(self, name: str, value: object, *, has_pages: bool = False, has_postgresql: bool = False) -> int:
        """Create an object; return its size. Raise Conflict if it exists with another content."""
        return self.store(name, self.packed(name, value, has_pages=has_pages, has_postgresql=has_postgresql))

    def packed(self, name: str, value: object, *, has_pages: bool = False, has_postgresql: bool = False) -> bytes:
        """Return the bytes of an object."""
        content = msgspec.msgpack.encode(value)
        magic = self._magic_of(name, has_pages=has_pages, has_postgresql=has_postgresql)
        body = [compress(content) if magic == CONTINUOUS_MAGIC else zlib.compress(content, 1)]
        if self.keys and name.startswith(_SECRET):
            body = list(self.keys.seal(body, name.encode()))
        elif magic not in (MAGIC, PAGED_MAGIC):
            body.insert(0, _NO_KEY)
        return b"".join([magic, _checksum(name, body), *body])

    def store(self, name: str, data: bytes) -> int:
        """Like `write`, for the result of `packed`."""
        if self.objects.create(name, data):
            return len(data)
        with suppress(Corrupt):
            # Another version of a library may have compressed the same content to another size.
            if self._content(name, stored := self._fetch(name)) == self._content(name, data):
                return len(stored)
        raise Conflict(f"another run has written {name} first; this one saved nothing")

    def _magic_of(self, name: str, *, has_pages: bool, has_postgresql: bool) -> bytes:
        if self.format >= CONTINUOUS and name.startswith(_SECRET):
            return CONTINUOUS_MAGIC
        if has_postgresql:
            return POSTGRESQL_MAGIC
        if self.keys:
            return SEALED_MAGIC
        return PAGED_MAGIC if has_pages else MAGIC

    def write_block(self, number: int, block: object, *, has_pages: bool = False) -> tuple[str, int]:
        """Create a block for a backup; return its name and size."""
        name = self.block_name(number, self.digest(msgspec.msgpack.encode(block)))
        return name, self.write(f"blocks/{name}", block, has_pages=has_pages)

    def block_name(self, number: int, digest: str) -> str:
        """Return the name of a new block below `blocks/`."""
        return folders.filed_name(number, digest) if self.format >= CONTINUOUS else f"{number}-{digest}"

    def blocks_of(self, number: int) -> dict[str, int]:
        """Return the names and sizes of the blocks that any run has written for a backup."""
        prefix = self.block_name(number, "")
        found = takewhile(lambda entry: entry[0].startswith(prefix), self.objects.scan_sizes("blocks", prefix))
        return {name: size for name, size in found if name.removeprefix(prefix).isalnum()}

    def digest(self, data: bytes) -> str:
        """Return the hash in the name of a new block."""
        return self.keys.quick_fingerprint(data) if self.has_quick_digests else self.earlier_digest(data)

    def earlier_digest(self, data: bytes) -> str:
        """Return the hash of formats before 5."""
        return self.keys.fingerprint(data) if self.keys else sha256(data).hexdigest()

    @property
    def has_quick_digests(self) -> bool:
        """Whether the two hashes differ."""
        return bool(self.keys) and self.format >= CONTINUOUS

    def add(self, backup: Backup) -> None:
        """Store a backup whose blocks are written. Raise Conflict if another run was faster."""
        if has_postgresql := bool(backup.cluster.postgresql_id):
            self.objects.create(f"keys/{FORMAT_4_MARK}", b"")
        if self.format >= CONTINUOUS:  # `claim` misses only its twin
            self.objects.create(f"pruned/{FORMAT_5_MARK}", b"")
        self.write(f"backups/{backup.number}", backup, has_pages=bool(backup.cut_us), has_postgresql=has_postgresql)
        if backup.number < self.highest("pruned"):
            raise Conflict("other runs have saved newer backups; this one saved nothing")

    def read(self, name: str, kind: type[T]) -> T:
        """Return the content of an object. Raise UsageError if its key is missing."""
        data = self._fetch(name)
        try:
            content = self._content(name, data)
        except Corrupt:
            # A download may be damaged on its way. That must not discard a restore, or fail a test.
            content = self._content(name, self._fetch(name))
        return msgspec.msgpack.decode(content, type=kind)

    def _fetch(self, name: str) -> bytes:
        try:
            return self.objects.read(name)
        except FileNotFoundError:
            raise Corrupt(f"{name} is missing from the repository") from None
        except OSError as cause:
            raise Unreadable(f"{name} cannot be read: {cause}") from cause

    def _content(self, name: str, data: bytes) -> bytes:
        magic, body = data[: len(MAGIC)], memoryview(data)[_HEADER_BYTES:]
        if magic not in _MAGICS or data[len(MAGIC) : _HEADER_BYTES] != _checksum(name, [body]):
            raise Corrupt(f"{name} in the repository is damaged, or was written by a newer version")
        if magic in (MAGIC, PAGED_MAGIC):
            if name.startswith(_SECRET):
                self._note_plain(name)
            return decompress(body)
        if not name.startswith(_SECRET):
            return decompress(body[len(_NO_KEY) :])
        if magic != SEALED_MAGIC and body[: len(_NO_KEY)] == _NO_KEY:
            self._note_plain(name)
            return decompress(body[len(_NO_KEY) :])
        sealed = BytesIO(data)  # it copies no `bytes`
        sealed.seek(_HEADER_BYTES)
        return decompress(b"".join(self.keys.unseal(sealed, name.encode(), f"{name} in the repository")))

    def _note_plain(self, name: str) -> None:
        if self.keys and self._began_encrypted:
            raise Corrupt(f"{name} is not encrypted, but the repository always was; no backup has written that object")
        self.plain_count += 1

    @cached_property
    def _began_encrypted(self) -> bool:
        """The identity is the first object, and its magic tells whether its writer had a key."""
        with suppress(Corrupt, Unreadable):  # a restore then only warns
            return self._fetch(_IDENTITY).startswith(SEALED_MAGIC)
        return False

    def claim(self, cluster: exports.Description, *, has_log: bool = False) -> None:
        """Assign a new repository to a cluster. Raise UsageError if it belongs to another one, or has a newer key.

        Without a log or PostgreSQL it has no archive, and stays readable for earlier releases.
        """
        self.require_cluster(cluster)
        names = self.objects.names("keys")
        self._require_newest_key(names)
        if FORMAT_5_MARK in names:
            self.format = CONTINUOUS
        elif (has_log or cluster.postgresql_id) and cluster.format >= _CLUSTER_FORMAT_OF_CONTINUOUS:
            for folder in ("pruned", "keys"):  # the next claim repeats both unless it finds the second
                self.objects.create(f"{folder}/{FORMAT_5_MARK}", b"")
            self.format = CONTINUOUS

    def require_cluster(self, cluster: exports.Description) -> None:
        """Like `claim`, but leave the keys alone. A copy of the cluster passes too; see `ownership`."""
        if not self.is_metered:
            self._require_identity(cluster)
        elif not self.objects.names("cluster") or self.objects.names("identity") != [cluster.history]:
            self._require_identity(cluster)
            self.write(f"identity/{cluster.history}", None)

    def _require_identity(self, cluster: exports.Description) -> None:
        identity = _IDENTITY
        if not self.objects.names("cluster"):
            writer = Repository(self.objects) if self._has_plain_backup() else self
            writer.write(identity, (cluster.name, cluster.history))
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

    def _has_plain_backup(self) -> bool:
        """An identity that replaces an expired one must not claim that the repository began encrypted."""
        with suppress(Corrupt, UsageError):
            return not Repository(self.objects).backup(self.numbers()[0]).key
        return False

    def newest_key(self) -> str:
        """Return the id of the key with which runs must encrypt; empty if they need none."""
        return max(self._numbered("keys"), default=(0, ""))[1].partition("-")[2]

    def _require_newest_key(self, names: list[str]) -> None:
        number, newest = max(_numbers_in(names), default=(0, ""))
        if key_id := newest.partition("-")[2]:
            self.keys.require(key_id, "the repository")
        if key_id != self.keys.current:
            self.write(f"keys/{number + 1}-{self.keys.current}", None)

    def _numbered(self, folder: str) -> list[tuple[int, str]]:
        return _numbers_in(self.objects.names(folder))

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

    def doubting_test_us(self, now_us: int) -> int:
        """Return the time of a failed restore test that may have read blocks of the newest base backup, or 0."""
        tested_us, failed_us = self.last_tests_us(now_us)
        if failed_us <= tested_us or f"failed-{failed_us}-renewed" in self.objects.names("tested"):
            return 0
        return failed_us

    def note_renewed_base(self, failed_us: int) -> None:
        """End the doubt of a failed test. The failure stays until a test passes, which needs room for a copy."""
        self.write(f"tested/failed-{failed_us}-renewed", None)

    def _forget_failed_tests(self) -> None:
        self.discard([f"tested/{name}" for name in self.objects.names("tested") if name.startswith("failed-")])

    def advance(self, folder: str, number: int) -> None:
        """Add a number to a folder, and try to remove the lower ones."""
        self.write(f"{folder}/{number}", None)
        self.discard(self.below(folder, number))

    def discard(self, names: Iterable[str]) -> None:
        """Try to remove objects that do no harm if they stay."""
        with suppress(OSError):
            self.objects.delete_all(names)

    def below(self, folder: str, limit: int) -> list[str]:
        """Return the objects in a folder whose names begin with a lower number."""
        return [f"{folder}/{name}" for number, name in self._numbered(folder) if number < limit]

    def numbers(self) -> list[int]:
        """Return the numbers of the backups, oldest first. Raise UsageError if there are no backups."""
        marks = self.objects.names("pruned")
        if FORMAT_5_MARK in marks:
            self.format = CONTINUOUS
        lowest, _name = max(_numbers_in(marks), default=(0, ""))
        if numbers := [number for number, _ in self._numbered("backups") if number >= lowest]:
            return numbers
        raise UsageError("the repository has no backups; check its location")

    def aged_blocks(self, backup: Backup) -> set[str]:
        """Return those blocks of a backup that no new one may share."""
        oldest_number = self.numbers()[0]
        return {name for name in backup.blocks if folders.split_name(name)[0] < oldest_number}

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
        """Return all segments, ordered by position."""
        return sorted([*self.flat_segments(), *self.segments_from(0)])

    def flat_segments(self) -> list[Segment]:
        """Return the segments of formats before 5, ordered by position."""
        return sorted(filter(None, map(Segment.parse, self.objects.names("log"))))

    def segments_from(self, number: int) -> list[Segment]:
        """Return the segments that are filed under a backup or a later one, ordered by position."""
        names = folders.filed(self.objects, folders.LOG, number)
        return sorted(filter(None, (Segment.parse(name, folder) for folder, name in names)))

    def log_ends(self) -> dict[str, Segment]:
        """Return the last segment of each part. In format 5, this lists only the log of the last two backups."""
        segments = self.segments_from(self.highest("backups") - 1) or self.segments()
        return {segment.part: segment for segment in segments}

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


def _checksum(name: str, body: Iterable[bytes | memoryview]) -> bytes:
    checksum = sha256(name.encode())
    for part in body:
        checksum.update(part)
    return checksum.digest()


def _numbers_in(names: Iterable[str]) -> list[tuple[int, str]]:
    matches = (re.fullmatch(r"(\d+)(-\w+)?", name) for name in names if name not in (FORMAT_4_MARK, FORMAT_5_MARK))
    return sorted((int(match[1]), match[0]) for match in matches if match)


def overlay(*layers: Iterable[Change]) -> Iterator[Pair]:
    """Merge sorted layers. The last value of a key wins, and None deletes it."""
    for key, changes in groupby(heapq.merge(*layers, key=itemgetter(0)), itemgetter(0)):
        if (value := list(changes)[-1][1]) is not None:
            yield key, value


def is_group(part: str) -> bool:
    """Return whether a part is one of the shared groups."""
    return part.startswith("group.")
