"""The first packets of a client."""

import struct

import pytest

from quorate.postgresql.port.messages import CancelKey, Refusal, packet_size, parse_backend_key, parse_packet


def packet(body, code=3 << 16):
    return struct.pack("!II", 8 + len(body), code) + body


def test_the_user_is_the_one_that_the_server_takes():
    assert parse_packet(packet(b"options\0\0database\0user\0user\0app\0\0")).user == b"app"


@pytest.mark.parametrize("size_bytes", [4, 32, 256])
def test_a_cancel_request_has_the_key_of_its_backend(size_bytes):
    key = parse_backend_key(b"K" + struct.pack("!II", 8 + size_bytes, 77) + b"s" * size_bytes)

    assert parse_packet(key.request()) == key == CancelKey(77, b"s" * size_bytes)


@pytest.mark.parametrize(
    "data",
    [
        packet(b"user\0app\0"),
        packet(b"user\0\0"),
        packet(b"user\0postgres\0\0x\0user\0app\0\0"),
        packet(b"user\0postgres\0user\0app\0\0"),
        packet(b"user\0feed\0replication\0database\0replication\0true\0\0"),
        packet(b"user\0app\0\0", code=2 << 16),
        CancelKey(1, b"").request(),
        CancelKey(1, bytes(257)).request(),
    ],
)
def test_a_malformed_packet_is_refused(data):
    with pytest.raises(Refusal):
        parse_packet(data)


@pytest.mark.parametrize("size_bytes", [0, 7, 10_005, 2**32 - 1])
def test_a_packet_has_the_sizes_that_the_server_accepts(size_bytes):
    with pytest.raises(Refusal, match="invalid length"):
        packet_size(size_bytes.to_bytes(4))
