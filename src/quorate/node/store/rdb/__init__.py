"""Redis' format for files (RDB) and for the payloads of DUMP, and the elements in which values are copied.

Source: `rdb.h` and `listpack.c` of Redis 7.0, and files written by Redis 7.0 and 8.8 and by Valkey 9.1.
"""

from quorate.base.datatypes.orders import BadFormat, member_key, rank_key
from quorate.node.store.rdb import hyperloglog
from quorate.node.store.rdb.checksum import crc64
from quorate.node.store.rdb.elements import (
    ELEMENT_TYPES,
    ConsumerRecord,
    EntryRecord,
    GroupRecord,
    IdsRecord,
    Kind,
    PendingRecord,
    Unsupported,
    decode_elements,
    element_bytes,
)
from quorate.node.store.rdb.file_reader import FileReader, StoredKey
from quorate.node.store.rdb.writer import END, HEADER, TYPES, Encoder, encode_key, encode_length, encode_string
