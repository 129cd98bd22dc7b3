"""Objects in S3."""

import logging
from collections.abc import Iterable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from itertools import islice
from typing import Any, Final

from quorate.node.backups.s3_requests import RequestFailed, Requests
from quorate.node.backups.s3_uploads import Uploads

log = logging.getLogger("quorate.backups")

# The limit of S3 for a page of a listing, and for a deletion.
_NAME_COUNT_MAX: Final = 1_000
_SINGLE_DELETION_COUNT: Final = 20
# A download that breaks loses at most this much.
_CHUNK_BYTES: Final = 128 << 10


class Bucket:
    """The `Objects` below s3://bucket/prefix. See `Requests` for the arguments."""

    def __init__(self, url: str, patience_s: float) -> None:
        self._requests = Requests(url, patience_s)
        self._uploads = Uploads(self._requests)
        self._deletes_in_bulk = True

    def create(self, name: str, data: bytes) -> bool:
        """See `Objects`."""
        return self._uploads.create(name, data)

    def read(self, name: str) -> bytes:
        """See `Objects`."""
        chunks: list[bytes] = []

        def fetch_rest(client: Any) -> None:
            # No object changes, and each has a checksum.
            offset = sum(map(len, chunks))
            answer = client.get(name, options={"range": {"offset": offset}} if offset else None)
            for chunk in answer.stream(_CHUNK_BYTES):
                chunks.append(chunk)  # noqa: PERF402  (they must stay after an error)

        self._requests.send(fetch_rest, progress=chunks.__len__)
        return b"".join(chunks)

    def names(self, folder: str) -> list[str]:
        """See `Objects`."""
        return list(self.scan(folder))

    def scan(self, folder: str, after: str = "") -> Iterator[str]:
        """See `Objects`."""
        return (name for name, _size in self.scan_sizes(folder, after))

    def scan_sizes(self, folder: str, after: str = "") -> Iterator[tuple[str, int]]:
        """See `Objects`."""
        pages: Any = None

        def entries(found: list[Any]) -> list[tuple[str, int]]:
            named = ((entry["path"].removeprefix(f"{folder}/"), entry["size"]) for entry in found)
            return [(name, size) for name, size in named if name > after]

        def next_page(client: Any) -> list[Any]:
            nonlocal pages
            listing, pages = pages, None  # a listing cannot go on after an error
            if listing is None:
                listing = client.list(folder, offset=f"{folder}/{after}" if after else None, chunk_size=_NAME_COUNT_MAX)
            page: list[Any] = next(listing, [])
            pages = listing
            return page

        while found := self._requests.send(next_page):
            page = entries(found)
            if page != sorted(page):  # directory buckets list in no order
                yield from sorted(entries(self._requests.send(lambda client: client.list(folder).collect())))
                return
            yield from page
            after = page[-1][0] if page else after

    def delete(self, name: str) -> None:
        """See `Objects`."""
        with suppress(FileNotFoundError):
            self._requests.send(lambda client: client.delete(name), disable_bulk_delete=True)

    def delete_all(self, names: Iterable[str]) -> None:
        """See `Objects`."""
        first_error: OSError | None = None
        for batch in _batches(names, _NAME_COUNT_MAX):
            if self._deletes_in_bulk and self._maybe_delete_in_bulk(batch):
                continue
            error = self._delete_singly(batch)
            if error is None and self._deletes_in_bulk:
                self._deletes_in_bulk = False
                log.info("%s refuses to delete in bulk, so objects are deleted singly", self._requests.url)
            first_error = first_error or error
        if first_error is not None:
            raise first_error

    def _maybe_delete_in_bulk(self, names: list[str]) -> bool:
        try:
            self._requests.send(lambda client: client.delete(names))
        except FileNotFoundError:
            return False
        except RequestFailed as failure:
            if failure.error.is_temporary:
                raise
            return False  # providers without this request answer with various codes, even with AccessDenied
        return True

    def _delete_singly(self, names: list[str]) -> OSError | None:
        """Return the first error. Raise it if the provider seems to refuse all deletions."""

        def attempt(name: str) -> OSError | None:
            try:
                self.delete(name)
            except OSError as error:
                return error
            return None

        errors: list[OSError] = []
        with ThreadPoolExecutor(_SINGLE_DELETION_COUNT) as threads:
            for batch in _batches(names, _SINGLE_DELETION_COUNT):
                failed = [error for error in threads.map(attempt, batch) if error is not None]
                if len(failed) == _SINGLE_DELETION_COUNT:
                    raise failed[0]
                errors += failed
        return errors[0] if errors else None


def _batches(names: Iterable[str], count: int) -> Iterator[list[str]]:
    rest = iter(names)
    while batch := list(islice(rest, count)):
        yield batch
