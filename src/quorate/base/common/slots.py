"""Hash slots, computed as in Redis Cluster. Clients and nodes use them to find the Raft group of a key.

Source: Redis cluster specification, "Key distribution model"; CRC-16 as in XMODEM (polynomial 0x1021).
"""

import binascii
from typing import Final

SLOT_COUNT: Final = 16_384


def slot_of(key: bytes) -> int:
    """Return the slot of a key. If its first braces are not empty, only the text inside them is hashed.

    Example:
        >>> slot_of(b"{user1000}.following") == slot_of(b"{user1000}.followers")
        True
    """
    begin = key.find(b"{")
    if begin >= 0:
        end = key.find(b"}", begin + 1)
        if end > begin + 1:
            key = key[begin + 1 : end]
    return binascii.crc_hqx(key, 0) % SLOT_COUNT


def place_of(key: bytes, group_count: int) -> int:
    """Return the position of a key's group, from 0."""
    return slot_of(key) * group_count // SLOT_COUNT
