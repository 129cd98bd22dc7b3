"""The parser for applications without hiredis gives the values of hiredis, however the bytes are cut."""

import hiredis
import pytest
from hypothesis import given
from hypothesis import strategies as st

from quorate.client import plain_resp
from tests.costs import assert_linear

MISSING = object()
lines = st.text("ab é€:+", max_size=8).map(str.encode)
strings = st.binary(max_size=12).map(lambda data: b"$%d\r\n%b\r\n" % (len(data), data))
scalars = st.one_of(
    strings,
    st.binary(max_size=12).map(lambda data: b"=%d\r\ntxt:%b\r\n" % (len(data) + 4, data)),
    st.integers(-(2**63), 2**63 - 1).map(lambda number: b":%d\r\n" % number),
    st.integers(-(2**80), 2**80).map(lambda number: b"(%d\r\n" % number),
    st.floats(allow_nan=False).map(lambda number: b",%r\r\n" % number),
    lines.map(lambda line: b"+%b\r\n" % line),
    lines.map(lambda line: b"-%b\r\n" % line),
    st.sampled_from([b"_\r\n", b"$-1\r\n", b"*-1\r\n", b"#t\r\n", b"#f\r\n"]),
)


def aggregates(kinds, elements):
    return st.tuples(st.sampled_from(kinds), st.lists(elements, max_size=4)).map(
        lambda pair: b"%b%d\r\n%b" % (pair[0], len(pair[1]), b"".join(pair[1]))
    )


def maps(elements):
    """No node repeats a key, and hiredis would mix up the values."""
    return st.dictionaries(strings, elements, max_size=4).map(
        lambda pairs: b"%%%d\r\n%b" % (len(pairs), b"".join(key + value for key, value in pairs.items()))
    )


values = st.recursive(scalars, lambda inner: aggregates([b"*", b"~"], inner) | maps(inner), max_leaves=12)


def as_error(text):
    return ("error", text)


def plain_reader():
    return plain_resp.Reader(protocol_error=EOFError, reply_error=as_error, not_enough_data=MISSING)


def read_all(reader, data, piece_bytes):
    replies = []
    for start in range(0, len(data), piece_bytes):
        reader.feed(data[start : start + piece_bytes])
        while (reply := reader.gets()) is not MISSING:
            replies.append((type(reply).__name__, repr(reply)))
    return replies


@given(st.lists(values | aggregates([b">"], values), min_size=1, max_size=3), st.integers(1, 40))
def test_replies_equal_those_of_hiredis(replies, piece_bytes):
    data = b"".join(replies)
    expected = read_all(hiredis.Reader(replyError=as_error, notEnoughData=MISSING), data, len(data))
    assert len(expected) == len(replies)
    assert read_all(plain_reader(), data, piece_bytes) == expected


@given(st.lists(st.binary(max_size=20), min_size=1, max_size=5))
def test_requests_equal_those_of_hiredis(args):
    assert plain_resp.pack_command(args) == hiredis.pack_command(tuple(args))


@pytest.mark.parametrize(
    "data", [b"HTTP/1.1 400", b"\x15\x03", b":x\r\n", b"$-2\r\n", b"#x\r\n", b"%1\r\n*0\r\n:1\r\n"]
)
def test_other_data_is_a_protocol_error(data):
    with pytest.raises(EOFError, match="not RESP"):
        read_all(plain_reader(), data, 1)


def test_a_large_reply_in_small_pieces_takes_linear_time():
    def read(data):
        assert len(read_all(plain_reader(), data, 64)) == 1

    assert_linear(read, lambda count: b"*%d\r\n" % count + b"$3\r\nabc\r\n" * count, 8_000)
