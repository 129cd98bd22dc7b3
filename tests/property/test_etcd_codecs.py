"""The fast codecs of the etcd port agree with the general ones."""

import random

import hpack
import pytest

from quorate.node.doors.etcd.call import HEAD_BYTES_MAX
from quorate.node.doors.etcd.codec import Decoder, to_protobuf
from quorate.node.doors.etcd.headers import HeaderDecoder
from quorate.node.store.etcd import messages as m
from tests.searches import search


def outcome(decode, block):
    try:
        return decode(block)
    except ValueError, IndexError, hpack.HPACKError:
        return None


@pytest.mark.parametrize("seed", search(range(200), quick_count=5))
def test_header_blocks_are_decoded_or_refused_as_by_hpack(seed):
    rng = random.Random(seed)
    for _ in range(10):
        encoder, ours, theirs = hpack.Encoder(), HeaderDecoder(), hpack.Decoder(HEAD_BYTES_MAX)
        for _ in range(40):
            if rng.random() < 0.05:
                encoder.header_table_size = rng.choice([0, 100, 4_096, 4_096, 4_097])
            names = rng.choices([":path", "te", "token", "grpc-timeout"], k=rng.randrange(9))
            headers = [(name, str(rng.randrange(40)) * rng.choice([1, 1, 1, 70]), rng.random() < 0.1) for name in names]
            block = bytearray(encoder.encode(headers, huffman=rng.random() < 0.3))
            if block and rng.random() < 0.05:
                block[rng.randrange(len(block))] = rng.choice([0x20, 0x80, 0xFF, rng.randrange(256)])
            table = list(theirs.header_table.dynamic_entries)
            if len(table) < 65 and rng.random() < 0.03:
                block = bytearray([128 + 62 + len(table)])  # the entry that was evicted last
            found = outcome(ours.decode, bytes(block))
            expected = outcome(lambda data, theirs=theirs: dict(theirs.decode(data, raw=True)), bytes(block))
            assert (found and found[0]) == expected
            if found is None:
                break
            assert not found[1] or table == list(theirs.header_table.dynamic_entries)


def test_responses_survive_their_own_encoders():
    rng = random.Random(1)

    def number():
        return rng.choice([0, 1, 127, 128, 16_383, 16_384, (1 << 63) - 1, -1])

    def version():
        key, value = (rng.randbytes(rng.choice([0, 1, 128, 20_000])) for _ in range(2))
        return m.KeyValue(key, number(), number(), number(), value, number())

    for _ in range(300):
        header = rng.choice([None, m.Header(number(), number(), number(), number())])
        for response in (
            m.PutResponse(header, rng.choice([None, version()])),
            m.RangeResponse(header, [version() for _ in range(rng.randrange(3))], rng.random() < 0.3, number()),
        ):
            assert Decoder().protobuf(type(response), to_protobuf(response)) == response
