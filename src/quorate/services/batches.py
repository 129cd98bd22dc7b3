"""Reads the payloads of one call from any iterable, and stops as soon as they are too many."""

from collections.abc import AsyncIterable, Iterable
from typing import Any, Self

from quorate.base.common import queue_messages
from quorate.base.payloads import SENT
from quorate.kernel.errors import QuorateError, TooLarge, UsageError
from quorate.services.objects.payloads import encode_large
from quorate.services.values import PAYLOAD_BYTES_MAX


class PayloadBatch(list[bytes]):
    """The encoded payloads of jobs. Large ones become chunks, and count only with their references."""

    count_max = queue_messages.BATCH_COUNT_MAX
    too_many: type[QuorateError] = TooLarge
    _size_bytes = 0

    @staticmethod
    def encode(payload: object) -> bytes:
        """Return a payload as JSON."""
        return encode_large(payload, "the payload", SENT)

    def _add(self, payload: object) -> None:
        if len(self) == self.count_max:
            raise self.too_many(f"the number of payloads in one call may be {self.count_max:,}, got more; split them")
        self.append(data := self.encode(payload))
        is_large = len(data) > PAYLOAD_BYTES_MAX
        self._size_bytes += len(queue_messages.to_reference(bytes(32), len(data)) if is_large else data)
        if self._size_bytes > PAYLOAD_BYTES_MAX:
            raise TooLarge(
                f"the payloads may have at most {PAYLOAD_BYTES_MAX:,} bytes together, but the first {len(self):,} "
                f"have {self._size_bytes:,}; split them"
            )

    @classmethod
    def _limited(cls, payloads: Any) -> Any:
        """Return a QuerySet of Django with a LIMIT, because it fetches all rows for the first one."""
        if isinstance(payloads, str | bytes | bytearray | memoryview):
            raise UsageError(f"payloads must be several values, got one {type(payloads).__name__}; put it into a list")
        is_query = hasattr(payloads, "_result_cache") and hasattr(payloads, "as_manager")
        return payloads[: cls.count_max + 1] if is_query and payloads._result_cache is None else payloads

    @classmethod
    def of(cls, payloads: Iterable[object]) -> Self:
        """Read payloads in this thread. Each is encoded at once, because a generator may change it later."""
        if isinstance(payloads, cls):
            return payloads
        batch = cls()
        for payload in cls._limited(payloads):
            batch._add(payload)
        return batch

    @classmethod
    async def of_any(cls, payloads: Iterable[object] | AsyncIterable[object]) -> Self:
        """Like `of`, also for an asynchronous iterable."""
        if not isinstance(payloads, AsyncIterable):
            return cls.of(payloads)
        batch = cls()
        async for payload in cls._limited(payloads):
            batch._add(payload)
        return batch
