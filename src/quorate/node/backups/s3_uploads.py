"""Uploads to S3 that tell a slow link from a stalled request.

The client does not show how much of an upload it has sent, so no timeout suits both cases. A large upload is therefore
not abandoned when it is overdue. A small request checks that the bucket still answers, and a second copy is sent; the
first answer counts. That is safe because no upload overwrites. Only one upload at a time may send copies, so on a link
that has become slow they take little of it.
"""

import logging
import queue
import threading
import time
from contextlib import ExitStack, suppress
from enum import Enum, auto
from typing import Any, Final

from quorate.node.backups import s3_requests
from quorate.node.backups.s3_requests import RequestFailed, Requests

log = logging.getLogger("quorate.backups")

# Any link carries this much within the time for an answer.
_SMALL_BYTES: Final = 32 << 10
_ATTEMPT_S_MAX: Final = 1_800
# An upload is overdue when it takes this many times as long as the last large one, for its size.
_OVERDUE_FACTOR: Final = 3
_FIRST_BYTES_PER_S: Final = 1 << 20
_MEASURED_BYTES_MIN: Final = 512 << 10
_UNCONDITIONAL: Final = (
    "This provider seems to refuse conditional uploads (If-None-Match), which keep two writers from damaging a "
    "repository. Use a provider that supports them, or a shared directory"
)


class _Checksums(Enum):
    """What the provider has done with the checksums of uploads, which Object Lock requires."""

    UNTRIED = auto()
    ACCEPTED = auto()
    REFUSED = auto()


class Uploads:
    """Creates objects. Several threads may use it."""

    def __init__(self, requests: Requests) -> None:
        self._requests = requests
        self._checksums = _Checksums.UNTRIED
        self._bytes_per_s: float = _FIRST_BYTES_PER_S
        self._copying = threading.Lock()

    def create(self, name: str, data: bytes) -> bool:
        """See `Objects`."""
        if self._checksums is _Checksums.REFUSED:
            return self._upload(name, data)
        # One refusal may be an accident. And a provider that has accepted a checksum refuses for another reason.
        for _ in range(2):
            try:
                is_new = self._upload(name, data, checksum_algorithm="SHA256")
            except RequestFailed as failure:
                if self._checksums is _Checksums.ACCEPTED or not failure.error.may_lack_feature:
                    raise
            else:
                if is_new:  # otherwise the provider may not have looked at the checksum
                    self._checksums = _Checksums.ACCEPTED
                return is_new
        try:
            is_new = self._upload(name, data)
        except RequestFailed as failure:
            if failure.error.is_not_implemented or "if-none-match" in failure.error.text.lower():
                raise RequestFailed(self._requests.url, failure.error, _UNCONDITIONAL) from failure
            raise
        self._checksums = _Checksums.REFUSED
        log.info("%s refuses uploads with a checksum, so they are sent without one", self._requests.url)
        return is_new

    def _upload(self, name: str, data: bytes, **settings: Any) -> bool:
        if len(data) <= _SMALL_BYTES:
            return self._put(name, data, settings)
        outcomes: queue.SimpleQueue[bool | Exception] = queue.SimpleQueue()

        def attempt() -> None:
            began_s = time.monotonic()
            try:
                is_new = self._put(name, data, settings | {"stall_s": _ATTEMPT_S_MAX})
            except Exception as error:  # noqa: BLE001  (the waiting thread raises it)
                outcomes.put(error)
                return
            if is_new and len(data) >= _MEASURED_BYTES_MIN:
                self._bytes_per_s = len(data) / (time.monotonic() - began_s)
            outcomes.put(is_new)

        threading.Thread(target=attempt, daemon=True).start()
        wait_s, may_copy = s3_requests.STALL_S + _OVERDUE_FACTOR * len(data) / self._bytes_per_s, False
        with ExitStack() as stack:
            while (outcome := _next_within(outcomes, wait_s)) is None:
                if self._exists(name):  # only the answer is missing
                    return False
                if not may_copy and (may_copy := self._copying.acquire(timeout=s3_requests.STALL_S)):
                    stack.callback(self._copying.release)
                if may_copy and outcomes.empty():
                    threading.Thread(target=attempt, daemon=True).start()
                    wait_s *= 2
        if isinstance(outcome, Exception):
            raise outcome
        return outcome

    def _put(self, name: str, data: bytes, settings: dict[str, Any]) -> bool:
        try:
            self._requests.send(lambda client: client.put(name, data, mode="create"), **settings)
        except RequestFailed as failure:
            # Some providers report an existing object with 409, which S3 itself uses for other conflicts.
            if failure.error.status in (304, 412) or (failure.error.status == 409 and self._exists(name)):
                return False
            raise
        return True

    def _exists(self, name: str) -> bool:
        with suppress(FileNotFoundError):
            self._requests.send(lambda client: client.head(name))
            return True
        return False


def _next_within(outcomes: queue.SimpleQueue[bool | Exception], span_s: float) -> bool | Exception | None:
    with suppress(queue.Empty):
        return outcomes.get(timeout=span_s)
    return None
