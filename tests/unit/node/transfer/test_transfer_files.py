"""The readers of RDB files and JSON lines."""

import io
import tracemalloc

import pytest

from quorate.kernel.errors import UsageError
from quorate.node.store import rdb
from quorate.node.store.rdb import source
from quorate.node.transfer.importer import open_file
from quorate.node.transfer.pieces import Digest, Name, pieces_of
from quorate.node.transfer.rdb_files import RdbWriter
from tests.fuzz.rdb_samples import JSON_LINES, RDB_FILE, REFUSED, VALUES


def read(data):
    return list(open_file(io.BytesIO(data), "the file", {}).pieces())


def test_old_and_new_encodings_are_read_and_unsupported_values_are_passed_over():
    pieces = {piece.name.key.decode(): piece for piece in read(RDB_FILE)}
    assert {name: pieces[name].elements for name in VALUES} == {name: one for name, (_, one) in VALUES.items()}
    assert all(word in pieces[word].refusal for word in REFUSED)
    assert [piece.expires_ms for piece in pieces.values()][:2] == [1000 * (2**31 - 1), 0]


def test_valkey_has_its_own_numbers_for_types():
    fields = b"\x16\1a\1\1f\1v" + b"\xff" * 8 + b"\x16\1b\1\1f\1v" + bytes(8)
    lasting, expiring = read(b"VALKEY080" + fields + b"\xff" + bytes(8))
    assert lasting.elements == [(b"f", b"v")] and "expire" in expiring.refusal


def test_a_string_that_is_too_large_is_named_and_the_next_key_is_read(monkeypatch):
    monkeypatch.setattr(source, "STRING_BYTES_MAX", 3)
    large, small = read(b"REDIS0004\1\1a\2\4long\1x\0\1b\1v\xff")
    assert "4 bytes" in large.refusal and small.elements == [b"v"]


def written(elements):
    writer = RdbWriter(file := io.BytesIO())
    for piece in pieces_of(Name(0, b"k"), "list", 0, elements):
        writer.add(piece)
    writer.finish()
    return file


@pytest.mark.parametrize(
    ("data", "words"),
    [
        (written([b"value"]).getvalue().replace(b"value", b"VALUE"), "wrong checksum"),
        (written([b"value"]).getvalue()[:-3], "wrong checksum"),
        (RDB_FILE + bytes(8), "continues after its end"),
        (b"REDIS0004\x63\1k", "unknown type 99 .* the key 'k'"),
        (JSON_LINES.replace(b'{"type":"end"}', b""), "cut off"),
        (JSON_LINES.replace(b'"key":"z","value":{', b'"key":"y","value":{'), "line 4: expected the rest"),
        (JSON_LINES.replace(b'"value":"v"', b'"value":7'), "line 2: expected a string"),
        (JSON_LINES.replace(b"expires_ms", b"ttl"), "line 2: .* unknown field `ttl`"),
        (JSON_LINES.replace(b'"version":1', b'"version":2'), "version 2"),
        (b"", "empty"),
    ],
    ids=range(10),
)
def test_a_damaged_file_is_refused_with_the_cause(data, words):
    with pytest.raises(UsageError, match=words):
        read(data)


def test_a_collection_is_read_without_holding_it_in_memory():
    file = open_file(written([b"x" * 20_000] * 1_000), "the file", {})
    tracemalloc.start()
    try:
        assert sum(len(piece.elements) for piece in file.pieces()) == 1_000
        assert tracemalloc.get_traced_memory()[1] < 4 << 20
    finally:
        tracemalloc.stop()


def test_only_the_order_of_a_list_counts_in_a_comparison():
    def digest(kind, *pieces):
        found = Digest(kind)
        for piece in pieces:
            found.add(piece)
        return found

    assert digest("set", [b"a", b"b"]) == digest("set", [b"b"], [b"a"])
    assert digest("list", [b"a"], [b"b"]) == digest("list", [b"a", b"b"]) != digest("list", [b"b"], [b"a"])
    pending = [rdb.PendingRecord(b"g", owner, (1, 0), 0, 1) for owner in (b"a", b"b")]
    assert digest("stream", pending[:1]) != digest("stream", pending[1:])
