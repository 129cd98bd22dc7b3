"""The records of the zone, ready to be sent.

    quorate                           SOA, NS
    ns.quorate                        the address of this node
    NAME.service.quorate              A, AAAA, SRV and TXT of the usable instances
    _NAME._tcp.service.quorate        the same
    ID.NAME.service.quorate           the same for one instance, whatever its health

Source: RFC 1035, RFC 2308 (negative answers), RFC 2782 (SRV), RFC 8020 (names that only have children exist), RFC 8482.
"""

import ipaddress
import struct
from collections.abc import Sequence
from typing import Final, NamedTuple

from quorate.base.common.instances import Instance, InstanceList

A, NS, SOA, TXT, AAAA, SRV, ANY = 1, 2, 6, 16, 28, 33, 255
NOERROR, FORMERR, SERVFAIL, NXDOMAIN, NOTIMP, REFUSED = range(6)
CLASS_IN: Final = 1
# Not 0, which some resolvers replace with a long default.
TTL_S: Final = 1
_CACHED_COUNT_MAX: Final = 100_000
# Points to the name in the question, so that answers repeat its upper and lower case.
_ASKED: Final = b"\xc0\x0c"


def _name(text: str) -> bytes:
    return b"".join(bytes([len(label)]) + label for label in text.encode().split(b".")) + b"\0"


def _record(name: bytes, kind: int, data: bytes) -> bytes:
    return name + struct.pack("!HHIH", kind, CLASS_IN, TTL_S, len(data)) + data


def _address(name: bytes, host: str) -> bytes:
    return _record(name, AAAA if ":" in host else A, ipaddress.ip_address(host).packed)


_SOA_DATA: Final = _name("ns.quorate") + _name("hostmaster.quorate") + struct.pack("!5I", 1, 3600, 600, 86_400, TTL_S)
NEGATIVE: Final = _record(_name("quorate"), SOA, _SOA_DATA)
"""The authority section of a response without answers."""


class Records(NamedTuple):
    """What the zone has for one question."""

    code: int
    answers: Sequence[bytes] = ()
    # Empty, or one for each answer.
    additional: Sequence[bytes] = ()


class Zone:
    """Builds records from a catalog, and keeps them until the catalog changes."""

    def __init__(self, catalog: InstanceList, host: str) -> None:
        self._catalog = catalog
        self._hosts = [] if ipaddress.ip_address(host).is_unspecified else [host]
        self._cache: dict[tuple[bytes, int], Records] = {}
        self._cached_count = 0
        self._version = 0

    def find(self, name: bytes, kind: int) -> Records:
        """Return the records for a valid name in wire format and lower case."""
        if self._version != self._catalog.version or self._cached_count > _CACHED_COUNT_MAX:
            self._cache, self._cached_count, self._version = {}, 0, self._catalog.version
        found = self._cache.get((name, kind))
        if found is None:
            labels, at = [], 0
            while length := name[at]:
                labels.append(name[at + 1 : at + 1 + length].decode("latin-1"))
                at += 1 + length
            found = self._build(labels, kind)
            if found.code == NOERROR:
                self._cache[name, kind] = found
                self._cached_count += 1 + len(found.answers)
        return found

    def _build(self, labels: list[str], kind: int) -> Records:
        services = self._catalog.services
        match labels:
            case ["quorate"] if kind in (SOA, ANY):
                return Records(NOERROR, [_record(_ASKED, SOA, _SOA_DATA)])
            case ["quorate"] if kind == NS:
                return Records(NOERROR, [_record(_ASKED, NS, _name("ns.quorate"))])
            case ["ns", "quorate"]:
                return _addresses(self._hosts, kind)
            case ["quorate"] | ["service", "quorate"] | ["_tcp", "service", "quorate"]:
                return Records(NOERROR)
            case [*_, "quorate"] if not self._catalog.loaded.is_set():
                return Records(SERVFAIL)
            case [name, "service", "quorate"] if name in services:
                return _describe(name, self._catalog.usable(name), kind)
            case [name, "_tcp", "service", "quorate"] if name[0] == "_" and name[1:] in services:
                return _describe(name[1:], self._catalog.usable(name[1:]), kind)
            case [instance_id, name, "service", "quorate"] if instance_id in services.get(name, ()):
                return _describe(name, [services[name][instance_id]], kind)
            case [*_, "quorate"]:
                return Records(NXDOMAIN)
        return Records(REFUSED)


def _addresses(hosts: list[str], kind: int) -> Records:
    wanted = [host for host in dict.fromkeys(hosts) if kind in (ANY, AAAA if ":" in host else A)]
    return Records(NOERROR, [_address(_ASKED, host) for host in wanted])


def _describe(service: str, instances: Sequence[Instance], kind: int) -> Records:
    if kind == SRV:
        named = [(_name(f"{one.id}.{service}.service.quorate"), one) for one in instances]
        answers = [_record(_ASKED, SRV, struct.pack("!3H", 1, one.weight, one.port) + name) for name, one in named]
        return Records(NOERROR, answers, [_address(name, one.host) for name, one in named])
    if kind == TXT:
        return Records(NOERROR, [_record(_ASKED, TXT, _text(one)) for one in instances])
    return _addresses([one.host for one in instances], kind) if kind in (A, AAAA, ANY) else Records(NOERROR)


def _text(instance: Instance) -> bytes:
    pairs = [("id", instance.id), ("zone", instance.zone), *instance.meta.items()]
    strings = [f"{key}={value}".encode() for key, value in pairs]
    return b"".join(bytes([len(string)]) + string for string in strings if len(string) <= 255)
