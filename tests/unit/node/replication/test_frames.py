"""Frames are read correctly however the stream is split, and damaged frames are rejected."""

import random

import pytest

from quorate.kernel import Malformed
from quorate.node.replication import FRAME_BYTES_MAX, FrameReader, Kind, frame

FRAMES = [(Kind.HELLO, b""), (Kind.MESSAGE, b"x" * 1000), (Kind.PING, b""), (Kind.SNAPSHOT, bytes(range(256)))]
STREAM = b"".join(frame(kind, payload) for kind, payload in FRAMES)


def test_frames_come_whole_however_the_stream_is_split() -> None:
    dice = random.Random(1)
    for _ in range(50):
        reader, found, rest = FrameReader(), [], STREAM
        while rest:
            size = dice.choice((1, 2, 8, 9, 10, 500, 5000))
            found += reader.feed(rest[:size])
            rest = rest[size:]
        assert found == FRAMES
        assert reader.waiting_bytes == 0


def test_the_pieces_of_a_long_frame_are_copied_once() -> None:
    """Regression: joining them with each new piece took seconds for a request of 32 MB and delayed heartbeats."""
    reader = FrameReader()
    data = frame(Kind.MESSAGE, b"x" * 1_000_000)
    pieces = [data[start : start + 1000] for start in range(0, len(data), 1000)]
    for piece in pieces[:-1]:
        assert reader.feed(piece) == []
    assert any(held is pieces[-2] for held in reader._pieces)
    assert reader.feed(pieces[-1]) == [(Kind.MESSAGE, b"x" * 1_000_000)]


def test_a_changed_bit_is_noticed_wherever_it_is() -> None:
    data = frame(Kind.MESSAGE, b"hello")
    for place in range(len(data)):
        for bit in range(8):
            damaged = bytearray(data)
            damaged[place] ^= 1 << bit
            reader = FrameReader()
            try:
                found = reader.feed(bytes(damaged) + bytes(100))
            except Malformed:
                continue
            assert found == []  # a greater length: waits for more data, or finds a wrong checksum
            assert reader.waiting_bytes > 0


def test_a_frame_above_the_limit_is_refused_by_its_head() -> None:
    with pytest.raises(Malformed, match="exceeds the limit"):
        FrameReader().feed((FRAME_BYTES_MAX + 1).to_bytes(4, "big") + bytes(5))
