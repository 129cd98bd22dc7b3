"""A bucket that stores sizes in place of bytes, behind a link that all transfers share."""

from dataclasses import dataclass
from hashlib import sha256
from itertools import islice

import msgspec
from greenlet import getcurrent
from sortedcontainers import SortedDict

from quorate.kernel.errors import Conflict, Corrupt
from quorate.node.backups import Repository

LATENCY_S = 0.05
LINK_BYTES_PER_S = 117e6
PAGE_COUNT = 1_000
# What `Bucket` makes of a request without an answer, and of an outage; see tests/contract/test_bucket_troubles.py.
STALL_S = 10
PATIENCE_S = 20


@dataclass(slots=True, frozen=True)
class Sized:
    """A piece of WAL, a block or an object."""

    content: object
    size_bytes: int

    def __len__(self):
        return self.size_bytes


class Storage:
    def __init__(self, loop, rng, stall_chance):
        self.loop, self._rng, self._stall_chance = loop, rng, stall_chance
        self.objects = SortedDict()
        self.stored_bytes = self.request_count = self.uploaded_bytes = self.listed_count_max = 0
        self.is_down = False
        self.on_stall = self.on_delete = self.on_sent_again = lambda _name: None
        self._transfer_count = 0

    def request(self, name, size_bytes=0):
        self.request_count += 1
        if self._rng.random() < self._stall_chance:
            self.on_stall(name)
            self.loop.block(STALL_S)
        span_s = LATENCY_S / getattr(getcurrent(), "lane_count", 1)
        is_transfer = size_bytes > 1 << 20
        self._transfer_count += is_transfer
        try:
            self.loop.block(span_s + size_bytes * max(1, self._transfer_count) / LINK_BYTES_PER_S)
        finally:
            self._transfer_count -= is_transfer
        if self.is_down:
            self.loop.block(PATIENCE_S)
            raise OSError("the bucket does not answer")

    def remove(self, name):
        if name in self.objects:
            self.on_delete(name)
            self.stored_bytes -= len(self.objects.pop(name))


class Client:
    """The `Objects` of one process. Those of the checks cost nothing."""

    def __init__(self, storage, *, is_free=False):
        self.is_killed = False
        self._storage, self._is_free = storage, is_free

    def _request(self, name, size_bytes=0):
        if not self._is_free:
            self._storage.request(name, size_bytes)
        if self.is_killed:
            raise OSError("the process was killed")

    def create(self, name, data):
        storage = self._storage
        self._request(name, len(data))
        storage.uploaded_bytes += len(data)
        if name in storage.objects:
            storage.on_sent_again(name)
            return False
        storage.objects[name] = data
        storage.stored_bytes += len(data)
        return True

    def read(self, name):
        self._request(name)
        if name not in self._storage.objects:
            raise FileNotFoundError(name)
        return self._storage.objects[name]

    def names(self, folder):
        return list(self.scan(folder))

    def scan(self, folder, after=""):
        start = len(folder) + 1
        return self._counted(name[start:] for page in self._pages(folder, after) for name in page)

    def scan_sizes(self, folder, after=""):
        start, objects = len(folder) + 1, self._storage.objects
        for page in self._pages(folder, after):
            yield from self._counted([(name[start:], len(objects[name])) for name in page])

    def _counted(self, entries):
        """Note how many names one call of the archiver has looked at."""
        thread, count = getcurrent(), 0
        try:
            for count, entry in enumerate(entries, 1):  # noqa: B007  (the count is used below)
                yield entry
        finally:
            if not self._is_free:
                thread.listed_count = getattr(thread, "listed_count", 0) + count
                self._storage.listed_count_max = max(self._storage.listed_count_max, thread.listed_count)

    def _pages(self, folder, after):
        storage, last = self._storage, f"{folder}/{after}"
        while True:
            self._request(folder)
            page = list(islice(storage.objects.irange(last, f"{folder}0", inclusive=(False, False)), PAGE_COUNT))
            yield page
            if len(page) < PAGE_COUNT:
                return
            last = page[-1]

    def delete(self, name):
        self._request(name)
        self._storage.remove(name)

    def delete_all(self, names):
        batch = []
        for name in names:
            batch.append(name)
            if len(batch) == PAGE_COUNT:
                self._delete_batch(batch)
        self._delete_batch(batch)

    def _delete_batch(self, batch):
        if batch:
            self._request(batch[0])
        while batch:
            self._storage.remove(batch.pop())


class SizedRepository(Repository):
    """Only the encoding of the objects differs."""

    def __init__(self, client):
        super().__init__(client)
        self.is_metered = True

    def write(self, name, value, **_marks):
        data = value if isinstance(value, Sized) else msgspec.msgpack.encode(value)
        if not self.objects.create(name, data) and self.objects.read(name) != data:
            raise Conflict(f"another run has written {name} first")
        return len(data)

    def read(self, name, kind):
        try:
            data = self.objects.read(name)
        except FileNotFoundError:
            raise Corrupt(f"{name} is missing from the repository") from None
        return data if isinstance(data, Sized) else msgspec.msgpack.decode(data, type=kind)

    def digest(self, data):
        return sha256(repr(data.content).encode() if isinstance(data, Sized) else data).hexdigest()
