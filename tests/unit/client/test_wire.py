"""The encoding of requests."""

import pytest

from quorate.client import encode_request


@pytest.mark.parametrize("kind", [bytes, bytearray, memoryview])
def test_an_argument_is_any_buffer_and_may_have_any_bytes(kind):
    assert encode_request([b"a b", kind(b"\0\r\n"), b""]) == b"*3\r\n$3\r\na b\r\n$3\r\n\0\r\n\r\n$0\r\n\r\n"
