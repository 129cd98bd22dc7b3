"""Turns a DNS query into its response.

Source: RFC 1035 section 4, RFC 2181 section 9 (truncation), RFC 6891 (EDNS), RFC 8906 (what must be answered).
"""

import struct
from collections.abc import Sequence
from typing import Final

from quorate.base.env import TraceContext
from quorate.node.doors.dns.zone import CLASS_IN, FORMERR, NEGATIVE, NOERROR, NOTIMP, NXDOMAIN, REFUSED, Records, Zone

# This many of the largest records fit into a TCP message.
ANSWER_COUNT_MAX: Final = 50
# Larger datagrams may be fragmented.
UDP_BYTES_MAX: Final = 1_232
_PLAIN_BYTES_MAX: Final = 512
_NAME_BYTES_MAX: Final = 255
_LABEL_BYTES_MAX: Final = 63

_HEADER: Final = struct.Struct("!6H")
_QUESTION: Final = struct.Struct("!HH")
# Empty name and type, datagram size, upper bits of the code, version, flags, length of the options.
_OPT: Final = struct.Struct("!3sHBBHH")
_OPT_START: Final = b"\0\0\x29"
_RESPONSE, _OPCODE, _AUTHORITATIVE, _TRUNCATED, _DNSSEC_OK = 0x8000, 0x7800, 0x0400, 0x0200, 0x8000
# The opcode, "recursion desired" and "checking disabled".
_COPIED: Final = _OPCODE | 0x0110
_TRANSFERS: Final = (251, 252)
# Code and length.
_OPTION: Final = struct.Struct("!HH")
_TRACEPARENT: Final = 65_500


def respond(zone: Zone, query: bytes, chance: float, *, is_udp: bool) -> bytes | None:
    """Return the response to any bytes, or None. `chance`, in [0, 1), selects the first answer."""
    if len(query) < _HEADER.size:
        return None
    number, flags, question_count, answer_count, authority_count, additional_count = _HEADER.unpack_from(query)
    if flags & _RESPONSE:
        return None  # two servers could answer each other forever
    flags = flags & _COPIED | _RESPONSE
    try:
        if flags & _OPCODE or question_count != 1 or answer_count or authority_count or additional_count > 1:
            raise ValueError("not a standard query")
        end = _name_end(query)
        kind, query_class = _QUESTION.unpack_from(query, end)
        opt, bytes_max, version = _read_opt(query[end + 4 :]) if additional_count else (b"", _PLAIN_BYTES_MAX, 0)
    except ValueError, IndexError, struct.error:
        return _HEADER.pack(number, flags | (NOTIMP if flags & _OPCODE else FORMERR), 0, 0, 0, 0)
    question = query[12 : end + 4]
    is_served = query_class == CLASS_IN and kind not in _TRANSFERS
    code, answers, additional = zone.find(query[12:end].lower(), kind) if is_served else Records(REFUSED)
    if version or code not in (NOERROR, NXDOMAIN):
        return _HEADER.pack(number, flags | (0 if version else code), 1, 0, 0, additional_count) + question + opt
    flags |= _AUTHORITATIVE | code
    if not answers:
        return _HEADER.pack(number, flags, 1, 0, 1, additional_count) + question + NEGATIVE + opt
    room = (bytes_max if is_udp else 65_535) - 12 - len(question) - len(opt)
    first, count = int(chance * len(answers)), min(len(answers), ANSWER_COUNT_MAX)
    body = _rotate(answers, first, count)
    if len(body) > room:
        return _HEADER.pack(number, flags | _TRUNCATED, 1, 0, 0, additional_count) + question + opt
    if additional and len(complete := body + _rotate(additional, first, count)) <= room:
        body, additional_count = complete, additional_count + count
    return _HEADER.pack(number, flags, 1, count, 0, additional_count) + question + body + opt


def trace_of(query: bytes) -> TraceContext | None:
    """Return the context in PowerDNS's EDNS option: version, a reserved byte, trace, span, flags, then a tracestate."""
    try:
        at = _name_end(query) + _QUESTION.size + _OPT.size
        while at < min(len(query), UDP_BYTES_MAX):
            code, length = _OPTION.unpack_from(query, at)
            at += _OPTION.size + length
            if code == _TRACEPARENT:
                data = query[at - length : at]
                fields = (data[:1], data[2:18], data[18:26], data[26:27] or b"\1")  # early versions have no flags
                return TraceContext.parse("-".join(map(bytes.hex, fields)).encode(), data[27:])
    except ValueError, IndexError, struct.error:
        pass
    return None


def _name_end(query: bytes) -> int:
    at = 12
    while length := query[at]:
        at += 1 + length
        if length > _LABEL_BYTES_MAX or at - 12 >= _NAME_BYTES_MAX:
            raise ValueError("the name is compressed or too long")
    return at + 1


def _read_opt(data: bytes) -> tuple[bytes, int, int]:
    """Return the OPT record for the response, the size that a datagram may have, and the client's EDNS version."""
    start, bytes_max, _code, version, flags, option_bytes = _OPT.unpack_from(data)
    if start != _OPT_START or len(data) < _OPT.size + option_bytes:
        raise ValueError("not an OPT record")
    # A 1 in the upper bits of the code is BADVERS.
    record = _OPT.pack(start, UDP_BYTES_MAX, version != 0, 0, flags & _DNSSEC_OK, 0)
    return record, min(max(bytes_max, _PLAIN_BYTES_MAX), UDP_BYTES_MAX), version


def _rotate(records: Sequence[bytes], first: int, count: int) -> bytes:
    head = records[first : first + count]
    return b"".join(head) + b"".join(records[: count - len(head)])
