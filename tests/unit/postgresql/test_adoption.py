"""Which shared settings `quorate postgresql adopt` takes."""

import pytest

from quorate.node.server.postgresql.commands import _adopted
from quorate.postgresql.positions import Position
from quorate.postgresql.record import Copy, Entry, Record, decode_record, encode_record

OLD, NEW, OF_RECORD = {"work_mem": "5MB"}, {"wal_level": "logical"}, {"work_mem": "6MB"}


@pytest.mark.parametrize(
    ("copies", "expected"),
    [
        ([(Position(2, 900), OLD), (Position(3, 500), NEW), (Position(3, 400), OLD)], NEW),
        ([(Position(2, 100), OLD), (Position(2, 200), {})], {}),
        ([(None, OLD), (Position(2, 100), NEW), (Position(2, 200), None)], NEW),
        ([(Position(2, 100), None), (Position(2, 200), None)], OF_RECORD),
    ],
    ids=["newest", "all were reset", "damaged and just cloned", "none is known"],
)
def test_the_settings_are_those_of_the_newest_copy_that_knows_them(copies, expected):
    nodes = {
        node: Entry("db:5432", "db:7280", foreign_copy=Copy("lost", 7, position, True, 15, settings))
        for node, (position, settings) in enumerate(copies, 1)
    }
    record = decode_record(encode_record(Record(secret="new", nodes=nodes, settings=OF_RECORD)))

    assert _adopted(record, voters=(1, 2, 3)).settings == expected
