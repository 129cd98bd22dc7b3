"""The type `inet`: an IP address, with the length of its network's prefix."""

import ipaddress
import re
from typing import Final, NamedTuple

from quorate.sqlbase.values.forms import CLASSES, FORMS, PythonClass, ValueForm, add_casts, invalid_input
from quorate.sqlbase.values.signatures import declare, function
from quorate.sqlbase.values.types import SqlType, uncertain

# PostgreSQL also reads leading zeros, a final dot, and a network without its last bytes.
_BYTE: Final = r"0*+(?:25[0-5]|2[0-4]\d|1?\d?\d|(?<=0))"
_MAY_BE_ADDRESS: Final = re.compile(rf"\A(?:(?:{_BYTE}\.){{3}}{_BYTE}\.?|[\d.]++/\d++)").fullmatch


class _Inet(NamedTuple):
    """The fields are in the order in which they compare."""

    bit_count: int
    network: int
    prefix_length: int
    address: int


def _read(text: str) -> _Inet:
    host, slash, prefix = text.partition("/")
    try:
        address = ipaddress.ip_address(host)
    except ValueError:
        error = invalid_input("inet", text)
        raise (uncertain(error) if _MAY_BE_ADDRESS(text) else error) from None
    bit_count = address.max_prefixlen
    if "%" in host or (slash and not (prefix.isascii() and prefix.isdigit() and int(prefix) <= bit_count)):
        raise invalid_input("inet", text)
    free = bit_count - int(prefix or bit_count)
    return _Inet(bit_count, int(address) >> free << free, bit_count - free, int(address))


def _parse(text: str) -> str:
    bit_count, _, length, address = _read(text)
    # How Python prints an IPv4 address within IPv6 depends on its version.
    start = (
        "" if bit_count == 32 else "::ffff:" if address >> 32 == 0xFFFF else "::" if 2**16 <= address < 2**32 else None
    )
    host = str(ipaddress.IPv6Address(address)) if start is None else f"{start}{ipaddress.IPv4Address(address % 2**32)}"
    return host if length == bit_count else f"{host}/{length}"


@function("host(inet) -> text")
def _host(text: str) -> str:
    return text.partition("/")[0]


@function("masklen(inet) -> int4")
def _masklen(text: str) -> int:
    return _read(text).prefix_length


@function("family(inet) -> int4")
def _family(text: str) -> int:
    return 6 if ":" in text else 4


@function("&& network_overlap(inet, inet) -> bool")
def _network_within(left: str, right: str, margin: int = -128) -> bool:
    """Return whether two networks overlap, and the prefix of the first is longer by at least a margin."""
    inner, outer = _read(left), _read(right)
    if inner.bit_count != outer.bit_count or inner.prefix_length - outer.prefix_length < margin:
        return False
    return not (inner.address ^ outer.address) >> inner.bit_count - min(inner.prefix_length, outer.prefix_length)


declare("<< network_sub(inet, inet) -> bool", "pg_network_within({0}, {1}, 1)")
declare("<<= network_subeq(inet, inet) -> bool", "pg_network_within({0}, {1}, 0)")
declare(">> network_sup(inet, inet) -> bool", "pg_network_within({1}, {0}, 1)")
declare(">>= network_supeq(inet, inet) -> bool", "pg_network_within({1}, {0}, 0)")
FORMS["inet"] = ValueForm(_parse, sort_key=_read)
add_casts("inet", "text bpchar", "assignment", lambda text: f"{_host(text)}/{_masklen(text)}")
for _name in ("IPv4Address", "IPv6Address", "IPv4Network", "IPv6Network"):
    CLASSES[f"ipaddress.{_name}"] = PythonClass(SqlType("inet"), lambda value: _parse(str(value)))
