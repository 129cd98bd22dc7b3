"""HyperLogLogs as Redis stores them in strings: a header of 16 bytes, and 16,384 registers.

Registers are dense (six bits each, the lowest bits first) or sparse (runs of equal values). The hash function is
that of Redis, so an element that was added there is recognized here.

Source: the description at the start of Redis' `hyperloglog.c`; MurmurHash64A by Austin Appleby.
"""

import re
import struct
from collections.abc import Iterable
from typing import Final

from quorate.base.datatypes.orders import BadFormat
from quorate.kernel import Undecodable
from quorate.sketches import HyperLogLog

MAGIC: Final = b"HYLL"
PRECISION: Final = 14
_REGISTER_COUNT: Final = 1 << PRECISION
_RANK_BITS: Final = 64 - PRECISION
_DENSE, _SPARSE = MAGIC + b"\0", MAGIC + b"\1"
# The rest of the header. Its last bit marks the cached count as outdated.
_NO_COUNT: Final = bytes(10) + b"\x80"
_HEADER_BYTES: Final = 16
# The most registers in use, and the highest rank, of a counter that is written as sparse.
_SPARSE_COUNT_MAX, _SPARSE_RANK_MAX = 400, 32
_RUNS: Final = re.compile(rb"(\0*)([^\0]?)")
_DENSE_BYTES: Final = _REGISTER_COUNT * 6 // 8
_MASK: Final = (1 << 64) - 1
_FACTOR, _SEED = 0xC6A4A7935BD1E995, 0xADC83B19


def _hash(data: bytes) -> int:
    value, whole_bytes = _SEED ^ (len(data) * _FACTOR & _MASK), len(data) & ~7
    for (word,) in struct.iter_unpack("<Q", data[:whole_bytes]):
        mixed = word * _FACTOR & _MASK
        value = (value ^ ((mixed ^ mixed >> 47) * _FACTOR & _MASK)) * _FACTOR & _MASK
    if whole_bytes < len(data):
        value = (value ^ int.from_bytes(data[whole_bytes:], "little")) * _FACTOR & _MASK
    value = (value ^ value >> 47) * _FACTOR & _MASK
    return value ^ value >> 47


def add(registers: bytearray, elements: Iterable[bytes]) -> bool:
    """Add elements; return whether a register has changed."""
    is_changed = False
    for value in map(_hash, elements):
        rest = value >> PRECISION | 1 << _RANK_BITS
        place, rank = value % _REGISTER_COUNT, (rest & -rest).bit_length()
        if registers[place] < rank:
            registers[place], is_changed = rank, True
    return is_changed


# Each three bytes hold four registers. With all such groups in one integer, a shift moves a register of every group.
_LOW_SIX_BITS: Final = int.from_bytes(b"\x3f\0\0" * (_REGISTER_COUNT // 4), "little")


def encode(registers: bytes | bytearray) -> bytes:
    """Return a counter with these registers."""
    used = registers.translate(None, b"\0")
    if len(used) <= _SPARSE_COUNT_MAX and max(used, default=0) <= _SPARSE_RANK_MAX:
        codes = bytearray()
        for zeros, rank in _RUNS.findall(registers):
            if zeros:
                codes += bytes((len(zeros) - 1,)) if len(zeros) <= 64 else (0x4000 | len(zeros) - 1).to_bytes(2)
            if rank:
                codes.append(0x80 | (rank[0] - 1) << 2)
        return _SPARSE + _NO_COUNT + codes
    packed, spread = 0, bytearray(_DENSE_BYTES)
    for place in range(4):
        spread[::3] = registers[place::4]
        packed |= int.from_bytes(spread, "little") << 6 * place
    return _DENSE + _NO_COUNT + packed.to_bytes(_DENSE_BYTES, "little")


def decode(data: bytes) -> bytearray:
    """Return the registers of a counter. Raise BadFormat."""
    body = data[_HEADER_BYTES:]
    if data[:5] == _SPARSE and len(body) <= 2 * _REGISTER_COUNT:
        return _decode_sparse(body)
    if data[:5] != _DENSE or len(body) != _DENSE_BYTES:
        raise BadFormat("is not a HyperLogLog")
    packed, registers = int.from_bytes(body, "little"), bytearray(_REGISTER_COUNT)
    for place in range(4):
        registers[place::4] = (packed >> 6 * place & _LOW_SIX_BITS).to_bytes(_DENSE_BYTES, "little")[::3]
    if registers.translate(None, bytes(range(_RANK_BITS + 2))):
        raise BadFormat("has an impossible register")
    return registers


def _decode_sparse(body: bytes) -> bytearray:
    registers, place, codes = bytearray(_REGISTER_COUNT), 0, iter(body)
    for code in codes:
        if code >= 0x80:
            length = (code & 3) + 1
            registers[place : place + length] = bytes(((code >> 2 & 31) + 1,)) * length
        else:
            length = code + 1 if code < 0x40 else ((code & 63) << 8 | next(codes, _REGISTER_COUNT)) + 1
        place += length
    if place != _REGISTER_COUNT:
        raise BadFormat("has the wrong number of registers")
    return registers


def old_registers(data: bytes) -> bytes | None:
    """Return the registers of a counter that was created before format 3; None for any other string."""
    try:
        counter = HyperLogLog.from_bytes(data) if _REGISTER_COUNT < len(data) < _REGISTER_COUNT + 64 else None
    except Undecodable:
        return None
    return counter.registers if counter is not None and counter.precision == PRECISION else None
