"""Encode messages and records as MessagePack (msgspec); validate them when decoding."""

from typing import Any, Final, Generic, TypeVar

import msgspec

from quorate.kernel.errors import QuorateError

T = TypeVar("T")

FORMAT: Final = 7
"""The newest format of commands, states and frames that this version supports; see docs/reference/versions.md."""


class Malformed(QuorateError):
    """The bytes are not a value of the expected type. Callers count and ignore such input from peers."""

    code = "MALFORMED"


class Codec(Generic[T]):
    """Encodes and decodes one type (often a union of tagged structs).

    Example:
        >>> Codec(int).decode(Codec(int).encode(5))
        5
    """

    def __init__(self, kind: Any) -> None:  # Any: typing has no spelling for "a type form, unions included"
        self._encoder = msgspec.msgpack.Encoder()
        self._decoder: msgspec.msgpack.Decoder[T] = msgspec.msgpack.Decoder(kind)
        self.encode = self._encoder.encode

    def decode(self, data: bytes | memoryview) -> T:
        """Return the value; raise `Malformed` for anything else.

        Complexity: O(len(data)).
        """
        try:
            return self._decoder.decode(data)
        except (msgspec.DecodeError, UnicodeDecodeError, RecursionError) as cause:
            raise Malformed(str(cause)) from cause
