"""The record of an instance, and its key `quorate:service:{NAME}:ID`. Any client can write such a key."""

import asyncio
import ipaddress
import re
from collections.abc import Sequence
from typing import Annotated, Final, Literal, Protocol, TypeAlias

import msgspec

from quorate.kernel.errors import UsageError

Health: TypeAlias = Literal["healthy", "degraded", "failing"]

PREFIX: Final = "quorate:service:"
RECORD_BYTES_MAX: Final = 1_024
_PORT_KEY_BYTES_MAX: Final = 128
_LABEL: Final = "[a-z0-9](?:[a-z0-9-]{0,61}[a-z0-9])?"
RELEASE_ID: Final = "_release"
KEY: Final = re.compile(rf"{PREFIX}\{{({_LABEL})\}}:({_LABEL}|{RELEASE_ID})")


class Instance(msgspec.Struct, frozen=True, kw_only=True):
    """One process of a service."""

    id: str = ""
    # An IPv4 or IPv6 address: DNS records and Envoy's endpoints cannot hold names.
    host: str
    port: Annotated[int, msgspec.Meta(ge=1, le=65_535)]
    health: Health = "healthy"
    zone: str = ""
    # Share of the calls, relative to other instances.
    weight: Annotated[int, msgspec.Meta(ge=1, le=1_000)] = 1
    # The keys become names of Prometheus labels.
    meta: dict[Annotated[str, msgspec.Meta(pattern=r"\A[A-Za-z0-9_]+\Z")], str] = {}

    @property
    def version(self) -> str:
        """The version that it runs, for releases."""
        return self.meta.get("version", "")

    @property
    def address(self) -> str:
        """Host and port, as in a URL."""
        return f"[{self.host}]:{self.port}" if ":" in self.host else f"{self.host}:{self.port}"


class InstanceList(Protocol):
    """What the ports of a node read of the registry's `Catalog`."""

    services: dict[str, dict[str, Instance]]
    version: int
    loaded: asyncio.Event
    changed: asyncio.Event

    def usable(self, service: str) -> tuple[Instance, ...]:
        """Return the instances that should get calls."""


def check_label(text: str, what: str = "the name of a service") -> str:
    """Return a text that is a DNS label. Raise UsageError if it is not."""
    if not isinstance(text, str) or not re.fullmatch(_LABEL, text):
        raise UsageError(f"{what} must be a DNS label (1 to 63 of a-z, 0-9 and inner hyphens), got {text!r}")
    return text


def prefix_of(service: str) -> str:
    """Return the prefix of the keys of a service."""
    return f"{PREFIX}{{{check_label(service)}}}:"


def read_instance(instance_id: str, record: bytes) -> Instance:
    """Return the instance that a record describes. Raise ValueError if the record is invalid."""
    if len(record) > RECORD_BYTES_MAX + _PORT_KEY_BYTES_MAX * record.startswith(b'{"secret":'):
        raise ValueError(f"a record may have at most {RECORD_BYTES_MAX} bytes, got {len(record)}")
    instance = msgspec.json.decode(record, type=Instance)
    host = ipaddress.ip_address(instance.host)
    if host.is_unspecified or "%" in instance.host:
        raise ValueError(f"host must be an address that callers can reach, got {instance.host!r}")
    return msgspec.structs.replace(instance, id=instance_id, host=str(host))


def usable(instances: Sequence[Instance]) -> tuple[Instance, ...]:
    """Return the instances that should get calls.

    If most of them are degraded, a dependency that they share is the likely cause. Then they all stay in use, so that
    the few others are not overloaded.
    """
    working = tuple(one for one in instances if one.health != "failing")
    healthy = tuple(one for one in working if one.health == "healthy")
    return healthy if 2 * len(healthy) >= len(working) else working
