"""Decodes the header blocks of HTTP/2.

Clients with deadlines send a new `grpc-timeout` in every call, so their blocks never repeat. `hpack.Decoder` would
then cost more than the rest of a read. This one uses only its static table and its Huffman code.

Source: RFC 7541.
"""

from typing import Final

from hpack import HPACKError
from hpack.huffman_table import decode_huffman
from hpack.table import HeaderTable

from quorate.node.doors.etcd.call import HEAD_BYTES_MAX

_TABLE_BYTES_MAX: Final = 4_096
_ENTRY_BYTES: Final = 32
_STATIC: Final = [(name, value, len(name) + len(value) + _ENTRY_BYTES) for name, value in HeaderTable.STATIC_TABLE]


def _integer(block: bytes, offset: int, mask: int) -> tuple[int, int]:
    """Return the integer whose first bits are those of a mask, and the offset after it."""
    if (number := block[offset] & mask) < mask:
        return number, offset + 1
    for place, byte in enumerate(block[offset + 1 : offset + 6]):
        number += (byte & 127) << 7 * place
        if byte < 128:
            return number, offset + place + 2
    raise ValueError("an integer has no end")


def _string(block: bytes, offset: int) -> tuple[bytes, int]:
    size_bytes, start = _integer(block, offset, 127)
    if (end := start + size_bytes) > len(block):
        raise ValueError("a string is cut off")
    return decode_huffman(block[start:end]) if block[offset] & 128 else block[start:end], end


class HeaderDecoder:
    """The receiving side of one connection. After an error it must not be used."""

    def __init__(self) -> None:
        # Name, value and size by index. Index 0 is invalid: its size exceeds every limit.
        self._table = [(b"", b"", HEAD_BYTES_MAX + 1), *_STATIC]
        # The size of the dynamic entries, and the limit that the client has chosen.
        self._size_bytes, self._size_bytes_max = 0, _TABLE_BYTES_MAX

    def decode(self, block: bytes) -> tuple[dict[bytes, bytes], bool]:
        """Return the headers, and whether the block has left the table unchanged.

        Raises:
            ValueError: the block is damaged, or the headers exceed `HEAD_BYTES_MAX`.
        """
        table, headers, is_unchanged = self._table, dict[bytes, bytes](), True
        offset = total_bytes = 0
        try:
            while offset < len(block) and total_bytes <= HEAD_BYTES_MAX:
                first = block[offset]
                if first >= 128:
                    index, offset = (first - 128, offset + 1) if first < 255 else _integer(block, offset, 127)
                    name, value, size_bytes = table[index]
                elif first >> 5 == 1:
                    self._size_bytes_max, offset = _integer(block, offset, 31)
                    if headers or self._size_bytes_max > _TABLE_BYTES_MAX:
                        raise ValueError("the size of the table is too large, or follows a header")
                    self._evict()
                    is_unchanged = False
                    continue
                else:
                    index, offset = _integer(block, offset, 63 if first >= 64 else 15)
                    name, offset = (table[index][0], offset) if index else _string(block, offset)
                    value, offset = _string(block, offset)
                    size_bytes = len(name) + len(value) + _ENTRY_BYTES
                    if first >= 64:
                        table.insert(len(_STATIC) + 1, (name, value, size_bytes))
                        self._size_bytes += size_bytes
                        self._evict()
                        is_unchanged = False
                headers[name] = value
                total_bytes += size_bytes
        except (IndexError, HPACKError) as cause:
            raise ValueError("an index or a string is invalid") from cause
        if total_bytes > HEAD_BYTES_MAX:
            raise ValueError("the headers are too large")
        return headers, is_unchanged

    def _evict(self) -> None:
        while self._size_bytes > self._size_bytes_max:
            self._size_bytes -= self._table.pop()[2]
