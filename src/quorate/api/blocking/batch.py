"""Batch processing. A task reads a fixed span at a fixed time, or writes fixed rows, so it may run again."""

import sys
from collections.abc import Callable, Generator, Iterable, Iterator
from concurrent.futures import Executor
from contextlib import closing
from copy import deepcopy
from dataclasses import dataclass
from functools import partial
from itertools import chain
from operator import itemgetter
from typing import Any, Final, Generic, Protocol, TypeAlias, TypeVar, cast

from quorate.api.blocking.batch_results import BatchRun
from quorate.client import Key, to_bytes
from quorate.kernel import hash_key
from quorate.kernel.errors import UsageError

K = TypeVar("K")
T = TypeVar("T")
V = TypeVar("V")
Mapper: TypeAlias = Callable[[bytes, bytes], Iterable[tuple[K, V]]]
Scan: TypeAlias = dict[str, Any]
Piece: TypeAlias = tuple[int, int, dict[Any, Any]]
"""The unit of the shuffle: a bucket, the place of a range, and the results of that range for keys of that bucket."""

_BUCKET_COUNT: Final = 4_096


class DaskClient(Protocol):
    """A `distributed.Client`. Dask is an extra, so its own type cannot be imported."""

    def compute(self, collections: Any, /, *, sync: bool) -> Any:
        """Run the tasks of a collection, and return its result."""


def reduce_pairs(reducer: Callable[[V, V], V], groups: Iterable[Iterable[tuple[K, V]]]) -> dict[K, V]:
    """Combine the values of equal keys, from left to right."""
    totals: dict[K, V] = {}
    for pairs in groups:
        for key, value in pairs:
            totals[key] = reducer(totals[key], value) if key in totals else value
    return totals


@dataclass(frozen=True, repr=False)  # Dask shows tasks in its logs, and `connect` may contain a password
class BatchJob(Generic[K, V]):
    """The tasks of one `map_reduce`. Values are always combined in the order of the keys that they came from."""

    connect: Callable[[], Any]
    source: str
    mapper: Mapper[K, V]
    reducer: Callable[[V, V], V]

    def collect(self, executor: Any, scans: list[Scan]) -> dict[K, V]:
        """Return all results. Dask combines them on its workers; a pool returns those of each range."""
        if _is_dask(executor):
            maps = _bag_of(scans).map(self._map_span)
            totals: dict[K, V] = executor.compute(maps.reduction(self._merge_copies, self._merge_copies), sync=True)
            return totals
        return self._merge(_results_of(executor, self._map_span, scans))

    def store(self, executor: Any, scans: list[Scan], target: str, run: BatchRun) -> int:
        """Write all results to a keyspace, and return their number. With Dask, none passes through this process."""
        write, numbered = partial(self._write_buckets, target, run), list(enumerate(scans))
        if _is_dask(executor):
            buckets = _bag_of(numbered).map(self._map_to_pieces).flatten().groupby(itemgetter(0), shuffle="tasks")
            written_count: int = executor.compute(buckets.reduction(write, sum), sync=True)
            return written_count
        pieces: dict[int, list[Piece]] = {}
        for piece in chain.from_iterable(_results_of(executor, self._map_to_pieces, numbered)):
            pieces.setdefault(piece[0], []).append(piece)
        groups = list(pieces.items())
        return sum(_results_of(executor, write, [groups[first :: len(scans)] for first in range(len(scans))]))

    def _pairs(self, scan: Scan) -> Generator[tuple[K, V], None, None]:
        with self.connect() as db:
            for page in db.ranges(self.source).pages(**scan):
                for key, value in page:
                    yield from self.mapper(key, value)

    def _map_span(self, scan: Scan) -> dict[K, V]:
        with closing(self._pairs(scan)) as pairs:
            return reduce_pairs(self.reducer, [pairs])

    def _merge(self, parts: Iterable[dict[K, V]]) -> dict[K, V]:
        return reduce_pairs(self.reducer, (part.items() for part in parts))

    def _merge_copies(self, parts: Iterable[dict[K, V]]) -> dict[K, V]:
        # A reducer such as `operator.iadd` changes its arguments, and Dask gives the same objects to a repeated task.
        return self._merge(map(deepcopy, parts))

    def _map_to_pieces(self, numbered: tuple[int, Scan]) -> list[Piece]:
        place, scan = numbered
        with closing(self._pairs(scan)) as pairs:
            # "1", b"1" and 1 are the same key in the keyspace, so their values must be combined.
            totals = reduce_pairs(self.reducer, [((to_bytes(cast("Key", key)), value) for key, value in pairs)])
        buckets: dict[int, dict[bytes, V]] = {}
        for key, value in totals.items():
            buckets.setdefault(hash_key(key) % _BUCKET_COUNT, {})[key] = value
        return [(bucket, place, part) for bucket, part in buckets.items()]

    def _write_buckets(self, target: str, run: BatchRun, buckets: Iterable[tuple[int, list[Piece]]]) -> int:
        ordered = (sorted(pieces, key=itemgetter(1)) for _bucket, pieces in buckets)
        totals = (self._merge_copies(part for _bucket, _place, part in pieces) for pieces in ordered)
        with self.connect() as db:
            return run.write(db.ranges(target), (pair for part in totals for pair in cast("Any", part).items()))


def _is_dask(executor: object) -> bool:
    distributed = sys.modules.get("distributed")
    return distributed is not None and isinstance(executor, distributed.Client)


def check_executor(executor: object, *, is_stored: bool) -> None:
    """Raise UsageError unless an executor can run a job."""
    if not hasattr(executor, "submit"):
        raise UsageError(f"executor must be a Dask client or an executor of concurrent.futures, got {executor!r}")
    if is_stored and type(executor).__name__ == "ClientExecutor":
        raise UsageError("get_executor() sends all results through this process; with `into`, pass the client itself")


def _bag_of(items: list[Any]) -> Any:
    from dask import bag

    return bag.from_sequence(items, partition_size=1)


def _results_of(executor: Executor, task: Callable[[Any], T], items: list[Any]) -> Iterator[T]:
    futures = [executor.submit(task, item) for item in items]
    try:
        for future in futures:
            yield future.result()
    finally:
        for future in futures:
            future.cancel()


def arrow_reader(pages: Iterable[list[tuple[bytes, bytes]]], *, is_text: bool) -> Any:
    """Return a `pyarrow.RecordBatchReader` with the columns key and value. It fetches pages as they are read."""
    try:
        import pyarrow as pa
    except ImportError as cause:
        raise UsageError("to_arrow needs pyarrow: install Quorate with the extra 'arrow'") from cause
    kind = pa.string() if is_text else pa.binary()
    schema = pa.schema({"key": kind, "value": kind})

    def to_batch(page: list[tuple[bytes, bytes]]) -> Any:
        try:
            return pa.record_batch(list(zip(*page, strict=True)), schema=schema)
        except pa.ArrowInvalid as cause:
            for row in page:
                if any(part.decode(errors="ignore").encode() != part for part in row):
                    raise UsageError(f"{row[0]!r} or its value is not UTF-8; give a prefix, or text=False") from cause
            raise

    return pa.RecordBatchReader.from_batches(schema, (to_batch(page) for page in pages if page))
