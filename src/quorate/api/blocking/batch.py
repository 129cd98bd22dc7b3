"""Batch processing. A task only reads a fixed span at a fixed time, so an executor may run it again."""

from collections.abc import Callable, Iterable
from typing import Any, TypeAlias, TypeVar

from quorate.kernel.errors import UsageError

K = TypeVar("K")
V = TypeVar("V")
Mapper: TypeAlias = Callable[[bytes, bytes], Iterable[tuple[K, V]]]


def reduce_pairs(reducer: Callable[[V, V], V], groups: Iterable[Iterable[tuple[K, V]]]) -> dict[K, V]:
    """Combine the values of equal keys, from left to right."""
    totals: dict[K, V] = {}
    for pairs in groups:
        for key, value in pairs:
            totals[key] = reducer(totals[key], value) if key in totals else value
    return totals


def map_span(
    connect: Callable[[], Any], name: str, mapper: Mapper[K, V], reducer: Callable[[V, V], V], scan: dict[str, Any]
) -> dict[K, V]:
    """Map and reduce the rows of one scan, on a connection of its own."""
    with connect() as db:
        pages = db.ranges(name).pages(**scan)
        return reduce_pairs(reducer, (mapper(key, value) for page in pages for key, value in page))


def arrow_reader(pages: Iterable[list[tuple[bytes, bytes]]], *, is_text: bool) -> Any:
    """Return a `pyarrow.RecordBatchReader` with the columns key and value. It fetches pages as they are read."""
    try:
        import pyarrow as pa
    except ImportError as cause:
        raise UsageError("to_arrow needs pyarrow: pip install 'quorate-db[arrow]'") from cause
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
