"""Reads the keys of an RDB file, one at a time."""

import re
from collections.abc import Callable, Iterator
from itertools import chain
from typing import Any, Final, NamedTuple

from quorate.base.datatypes.orders import BadFormat
from quorate.node.store.rdb.elements import Kind, Unsupported
from quorate.node.store.rdb.source import Source
from quorate.node.store.rdb.value_reader import VALKEY_VERSION_MIN, module_name, read_value

_HEADER: Final = re.compile(rb"REDIS(\d{4})|VALKEY(\d{3})")
(_KEY_META, _SLOT_INFO, _FUNCTION, _, _MODULE_DATA, _IDLE, _FREQUENCY) = range(243, 250)
(_AUXILIARY, _SIZES, EXPIRY_MS, _EXPIRY_S, SELECT, EOF) = range(250, 256)


class StoredKey(NamedTuple):
    """A key of a file. Its elements can be read until the next key is requested."""

    db: int
    key: bytes
    # ms since 1970; 0: never.
    expires_ms: int
    kind: Kind
    elements: Iterator[Any]


class FileReader:
    """An iterable of the keys in a file. It raises BadFormat, and does not compare the checksum."""

    def __init__(self, read: Callable[[int], bytes]) -> None:
        self._source = Source(read)
        header = _HEADER.fullmatch(read(9))
        if header is None:
            raise BadFormat("does not begin as an RDB file does")
        self.version = int(header[1] or header[2])
        # What the file has besides keys, as far as it was read.
        self.function_count = 0
        self.modules: dict[str, None] = {}
        # The database of the commands that follow the file during replication.
        self.selected_db = 0
        self.last_key: bytes | None = None

    @property
    def has_checksum(self) -> bool:
        """Whether the file ends with one. It is 0 if the server has turned checksums off."""
        return self.version >= 5

    def __iter__(self) -> Iterator[StoredKey]:
        source, db, expires_ms = self._source, 0, 0
        refusals: list[Unsupported] = []
        while (code := source.take(1)[0]) != EOF:
            if code < _KEY_META:
                key = self.last_key = source.string()
                kind, elements = read_value(source, code, self.version)
                yield StoredKey(db, key, expires_ms, kind, chain(refusals, elements) if refusals else elements)
                for _element in elements:
                    pass
                expires_ms, refusals = 0, []
            elif code == SELECT:
                db = source.length()
            elif code in (EXPIRY_MS, _EXPIRY_S):
                expires_ms = max(1, source.integer(8) if code == EXPIRY_MS else 1000 * source.integer(4))
            elif code == _KEY_META and self.version < VALKEY_VERSION_MIN:
                refusals = [Unsupported("a module has attached data to it")]
                for _ in range(source.length()):
                    source.take(4)
                    source.skip_module_data()
            else:
                self._skip(code)
        source.take(8 if self.has_checksum else 0)

    def _skip(self, code: int) -> None:
        source = self._source
        if code == _AUXILIARY:
            name, value = source.string(), source.string()
            if name == b"repl-stream-db" and value.isdigit() and len(value) < 10:
                self.selected_db = int(value)
        elif code in (_IDLE, _SIZES, _SLOT_INFO):
            for _ in range({_IDLE: 1, _SIZES: 2, _SLOT_INFO: 3}[code]):
                source.length()
        elif code == _FREQUENCY:
            source.take(1)
        elif code == _FUNCTION:
            source.string()
            self.function_count += 1
        elif code == _MODULE_DATA:
            name_of_module = module_name(source.length())
            if len(self.modules) < 100:
                self.modules[name_of_module] = None
            source.skip_module_data()
        else:
            raise BadFormat(f"has a record of the unknown type {code} (RDB version {self.version})")
        source.skipped_bytes = 0
