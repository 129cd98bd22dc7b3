"""Named objects. A name is one key that points to a blob (`chunks.py`), so an object appears and changes at once."""

import errno
import hashlib
import inspect
from collections.abc import AsyncIterable, AsyncIterator, Iterable, Iterator
from datetime import UTC, datetime
from typing import Any, Final, NamedTuple, Protocol, TypeAlias

import msgspec

from quorate.base.common.keys import prefix_end
from quorate.client import Database, Transaction
from quorate.kernel import SECOND
from quorate.kernel.errors import Corrupt, Refused, UsageError
from quorate.services.objects.chunks import CHUNK_BYTES, Chunks, new_id
from quorate.services.scopes import project_of
from quorate.services.values import Span, check_integer, check_name, to_seconds

OBJECT_NAME_BYTES_MAX: Final = 320
_PAGE_COUNT_MAX: Final = 1_000

Bytes: TypeAlias = bytes | bytearray | memoryview


class _File(Protocol):
    def read(self, size: int, /) -> Any: ...


Content: TypeAlias = Bytes | _File | Iterable[Bytes]


class ObjectInfo(NamedTuple):
    """What is known about an object without reading it."""

    name: str
    size_bytes: int
    # Of the whole content, in hexadecimal.
    sha256: str
    # By the clock of the writer.
    modified_at: datetime


class ObjectPage(NamedTuple):
    """Some objects in the order of their names."""

    objects: list[ObjectInfo]
    # The beginnings of further names, up to and including the delimiter.
    folders: list[str]
    # None on the last page.
    cursor: str | None


class _Stored(msgspec.Struct):
    blob: str
    size_bytes: int
    sha256: str
    modified_at: float
    # That of the writer. Readers and the client that deletes the object must agree on it.
    grace_s: float

    def to_info(self, name: str) -> ObjectInfo:
        return ObjectInfo(name, self.size_bytes, self.sha256, datetime.fromtimestamp(self.modified_at, UTC))


def pieces_of(content: Content) -> Iterator[Any]:
    """Yield content in pieces. Those of an asynchronous file must be awaited, and the first empty one is its end."""
    if isinstance(content, Bytes | str):  # `Upload.write` refuses text
        yield content
    elif hasattr(content, "read"):
        while (piece := content.read(CHUNK_BYTES)) != b"":
            yield piece
    elif isinstance(content, Iterable):
        yield from content
    else:
        raise UsageError(f"the content must be bytes, a binary file or pieces of bytes, got {type(content).__name__}")


class Bucket:
    """Objects of any size, by name. Equal chunks of one bucket are stored once.

    Reading an object that does not exist raises FileNotFoundError, and reading a damaged one raises Corrupt.

    Args:
        db: The cluster.
        name: The name of the bucket.
        grace: How long an upload may add no chunk, and how long an object that this client writes can still be read
            after its deletion. Then their chunks are removed.
    """

    def __init__(self, db: Database, name: str, *, grace: Span = "1h") -> None:
        if {"{", "}", "/"} & set(check_name(name, "the name of a bucket")):
            raise UsageError(f"the name of a bucket must not contain braces or '/', got {name!r}")
        self.db = db
        self.name = name
        self._grace_s = to_seconds(grace, "grace", least=1)
        self._chunks_by_name: dict[str, Chunks] = {}

    @property
    def _chunks(self) -> Chunks:
        """Tests have their own, also if the bucket was made before they began; see `services/scopes.py`."""
        if (name := project_of(self.db).stored_bucket(self.name)) not in self._chunks_by_name:
            self._chunks_by_name[name] = Chunks(self.db, b"quorate:objects:{%b}:" % name.encode(), self._grace_s)
        return self._chunks_by_name[name]

    @property
    def _names(self) -> bytes:
        return self._chunks.prefix + b"name:"

    def _key(self, name: str, what: str = "the name of an object", least: int = 1) -> bytes:
        try:
            data = name.encode()
        except AttributeError, UnicodeError:
            raise UsageError(f"{what} must be valid text, got {name!r}") from None
        if not least <= len(data) <= OBJECT_NAME_BYTES_MAX:
            raise UsageError(f"{what} must have {least} to {OBJECT_NAME_BYTES_MAX} bytes, got {len(data):,}")
        return self._names + data

    async def put(self, name: str, content: Content | AsyncIterable[Bytes], *, overwrite: bool = True) -> ObjectInfo:
        """Store bytes, a binary file or pieces of bytes. Without `overwrite`, raise FileExistsError if it exists."""
        self._key(name)
        upload = self.upload()
        if isinstance(content, AsyncIterable) and not hasattr(content, "read"):
            async for piece in content:
                await upload.write(piece)
        else:
            for piece in pieces_of(content):  # type: ignore[arg-type]
                if not inspect.isawaitable(piece):
                    await upload.write(piece)
                elif data := await piece:
                    await upload.write(data)
                else:
                    break
        return await upload.commit(name, overwrite=overwrite)

    def upload(self) -> "Upload":
        """Begin an object that is written piece by piece."""
        return Upload(self)

    async def open(self, name: str) -> "ObjectReader":
        """Return a reader of the object as it is now, even if it is replaced or deleted later."""
        began_at = self.db.executor.env.clock.now()
        if (stored := await self.db.get(self._key(name), _Stored)) is None:
            raise FileNotFoundError(errno.ENOENT, f"the bucket {self.name!r} has no such object", name)
        return ObjectReader(self, name, stored, began_at)

    async def get(self, name: str, start: int = 0, end: int | None = None) -> bytes:
        """Return an object, or its bytes [start:end]. Negative offsets count from its end."""
        return await (await self.open(name)).read(start, end)

    async def stream(self, name: str, start: int = 0, end: int | None = None) -> AsyncIterator[bytes]:
        """Yield what `get` returns in pieces of at most 1 MiB."""
        async for piece in (await self.open(name)).stream(start, end):
            yield piece

    async def info(self, name: str) -> ObjectInfo | None:
        """Return the size, hash and time of an object, or None if it does not exist."""
        stored = await self.db.get(self._key(name), _Stored)
        return None if stored is None else stored.to_info(name)

    async def delete(self, name: str) -> bool:
        """Delete an object; return whether it existed. Its chunks are removed after the grace time."""
        key = self._key(name)

        async def remove(tx: Transaction) -> bool:
            if (stored := await tx.get(key, _Stored)) is not None:
                self._chunks.retire(tx, stored.blob.encode(), stored.grace_s)
                self._chunks.declare_cleanup(tx)
                tx.delete(key)
            return stored is not None

        self._chunks.collect_soon()
        return await self.db.run(remove)

    async def page(
        self, prefix: str = "", *, delimiter: str = "", limit: int = _PAGE_COUNT_MAX, cursor: str | None = None
    ) -> ObjectPage:
        """Return a page of the objects with a prefix. Pass its `cursor` to get the next one.

        Args:
            prefix: The beginning of their names.
            delimiter: Names that contain it after the prefix are combined into folders.
            limit: At most this many objects and folders.
            cursor: That of the previous page.
        """
        first = self._key(prefix, "the prefix", 0)
        self._key(delimiter, "the delimiter", 0)
        check_integer(limit, "limit", 1, _PAGE_COUNT_MAX)
        start, page = self._key("" if cursor is None else cursor, "the cursor", 0), ObjectPage([], [], None)
        while items := [item async for item in self.db.scan(first, _Stored, start=start, limit=limit + 1)]:
            for key, stored, _ in items:
                if key < start or stored is None:  # in the last folder
                    continue
                name = key.removeprefix(self._names).decode()
                if len(page.objects) + len(page.folders) == limit:
                    return page._replace(cursor=name)
                if delimiter and (at := name.find(delimiter, len(prefix))) >= 0:
                    page.folders.append(folder := name[: at + len(delimiter)])
                    start = prefix_end(self._key(folder)) or b""
                else:
                    page.objects.append(stored.to_info(name))
                    start = key + b"\0"
            if len(items) <= limit:
                break
        return page

    async def list(self, prefix: str = "") -> AsyncIterator[ObjectInfo]:
        """Yield the objects with a prefix, in the order of their names."""
        async for key, stored, _ in self.db.scan(self._key(prefix, "the prefix", 0), _Stored):
            if stored is not None:
                yield stored.to_info(key.removeprefix(self._names).decode())

    async def collect(self, *, force: bool = False) -> int:
        """Remove the unused chunks whose grace time is over, and return their number. Writers do this by themselves.

        Args:
            force: End the grace time of deleted objects now, although their readers then get Refused.
        """
        return (await self._chunks.collect(is_forced=force))[0]


class Upload:
    """An object that is being written. Nothing of it is visible before `commit`. To discard it, just drop it."""

    def __init__(self, bucket: Bucket) -> None:
        self._bucket = bucket
        self._chunks = bucket._chunks
        self._blob = new_id(bucket.db)
        # The last chunk, which is sent with the commit. So a small object takes one transaction.
        self._tail = bytearray()
        self._stored_count = 0
        self._hash = hashlib.sha256()
        # False during a call. So it stays False after a call that has failed, which may have lost some bytes.
        self._is_ready = True

    def _begin_call(self) -> None:
        if not self._is_ready:
            raise UsageError("the upload has ended or failed, or another call of it is in progress; start it again")
        self._is_ready = False

    async def write(self, data: Bytes) -> None:
        """Append bytes. After an error, the upload cannot continue."""
        self._begin_call()
        if not isinstance(data, Bytes):
            raise UsageError(f"the content must be bytes, got {type(data).__name__}; open files in binary mode")
        view = memoryview(data)
        view = view.cast("B") if view.c_contiguous and view.nbytes else memoryview(view.tobytes())
        while len(view) > (room := CHUNK_BYTES - len(self._tail)):
            await self._store(b"".join((self._tail, view[:room])))
            self._tail, view = bytearray(), view[room:]
        self._tail += view
        self._is_ready = True

    async def _store(self, chunk: bytes) -> None:
        self._chunks.collect_soon()
        await self._bucket.db.run(lambda tx: self._chunks.add(tx, self._blob, self._stored_count, chunk))
        self._hash.update(chunk)
        self._stored_count += 1

    async def commit(self, name: str, *, overwrite: bool = True) -> ObjectInfo:
        """Give the object its name. After FileExistsError, which needs `overwrite=False`, another name can be tried."""
        db, chunks, key = self._bucket.db, self._chunks, self._bucket._key(name)
        self._begin_call()
        tail, digest = bytes(self._tail), self._hash.copy()
        digest.update(tail)
        size_bytes, now = self._stored_count * CHUNK_BYTES + len(tail), db.executor.env.clock.wall_ns() / SECOND
        stored = _Stored(self._blob.decode(), size_bytes, digest.hexdigest(), now, chunks.grace_s)

        async def publish(tx: Transaction) -> None:
            if (old := await tx.get(key, _Stored)) is not None:
                if not overwrite:
                    self._is_ready = True
                    raise FileExistsError(errno.EEXIST, f"the bucket {self._bucket.name!r} has this object", name)
                chunks.retire(tx, old.blob.encode(), old.grace_s)
            await chunks.add(tx, self._blob, self._stored_count, tail)
            chunks.keep(tx, self._blob)
            tx.put(key, msgspec.json.encode(stored))

        chunks.collect_soon()
        await db.run(publish)
        return stored.to_info(name)


class ObjectReader:
    """Reads one version of an object. It needs no closing.

    A deleted version stays while it is read with pauses below half of the grace time. A reader that may not write
    has only the grace time. After that, reads raise Refused.
    """

    def __init__(self, bucket: Bucket, name: str, stored: _Stored, opened_at: int) -> None:
        self.info = stored.to_info(name)
        self._bucket = bucket
        self._stored = stored
        # At this time the version was current, or got a whole grace time.
        self._safe_at = opened_at
        self._last = (-1, b"")

    async def read(self, start: int = 0, end: int | None = None) -> bytes:
        """Return the bytes [start:end]."""
        return b"".join([piece async for piece in self.stream(start, end)])

    async def stream(self, start: int = 0, end: int | None = None) -> AsyncIterator[bytes]:
        """Yield the bytes [start:end] in pieces of at most 1 MiB."""
        if not isinstance(start, int) or not isinstance(end, int | None):
            raise UsageError(f"start and end must be offsets in bytes, got {start!r} and {end!r}")
        start, end, _ = slice(start, end).indices(self.info.size_bytes)
        while start < end:
            index, offset = divmod(start, CHUNK_BYTES)
            yield (await self._chunk(index))[offset : offset + end - start]
            start += CHUNK_BYTES - offset

    async def _chunk(self, index: int) -> bytes:
        bucket, stored, name = self._bucket, self._stored, self.info.name
        now, blob = bucket.db.executor.env.clock.now(), stored.blob.encode()
        if now - self._safe_at > stored.grace_s * SECOND / 4:
            await bucket._chunks.extend(blob, stored.grace_s)
            self._safe_at = now
        if self._last[0] != index:
            what = f"the object {name!r} in the bucket {bucket.name!r}"
            if (chunk := await bucket._chunks.read(blob, index, what)) is None:
                if await bucket.db.get(bucket._key(name), _Stored) == stored:
                    raise Corrupt(f"{what} is damaged: its list of chunks is incomplete; store it again")
                raise Refused(f"{what} was deleted or replaced, and its grace time of {stored.grace_s:g} s is over")
            self._last = index, chunk
        return self._last[1]
