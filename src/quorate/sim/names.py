"""Names, addresses and ports, as one host resolves them."""

import errno
import os
import re
import socket
from typing import Any, Final

from quorate.sim.interfaces import Machine

_LOCAL_NAMES: Final = frozenset({"", "0", "localhost", "localhost.localdomain", "ip6-localhost"})
_LOCAL_ADDRESS: Final = re.compile(r"127(\.\d+){1,3}|0\.0\.0\.0|[0:]*:0*1?(%\w+)?")


def is_local(name: str) -> bool:
    """Return whether a name or address means the host that uses it: a loopback address, or the wildcard."""
    name = name.lower().removesuffix(".").removeprefix("::ffff:")
    return name in _LOCAL_NAMES or name.endswith(".localhost") or _LOCAL_ADDRESS.fullmatch(name) is not None


def resolve(asker: Machine, name: Any) -> Machine:
    """Return the host with a name or address; raise gaierror if there is none, or if its name server is cut off."""
    found = asker.world.find(name, asker)
    if found is None:
        raise socket.gaierror(socket.EAI_NONAME, "Name or service not known")
    world = asker.world
    if world.partitions.hides_name(found.number, asker.number) and name not in {found.ip, found.ip.encode()}:
        world.trace(asker.name, f"the lookup of {found.name} fails")
        raise socket.gaierror(socket.EAI_AGAIN, "Temporary failure in name resolution")
    return found


def is_address(name: Any) -> bool:
    """Return whether a name is a numeric address, which needs no lookup."""
    return isinstance(name, str) and (":" in name or name.replace(".", "").isdigit())


def port_of(service: Any) -> int:
    """Return the port that a number or the name of a service stands for; raise gaierror when the name is unknown."""
    try:
        return int(service or 0)
    except ValueError:
        pass
    try:
        return socket.getservbyname(os.fsdecode(service))
    except OSError:
        raise socket.gaierror(socket.EAI_SERVICE, "Servname not supported for ai_socktype") from None


def address_info(
    asker: Machine,
    host: Any,
    port: Any,
    family: int = 0,
    type: int = 0,  # noqa: A002  the signature of getaddrinfo
    proto: int = 0,
    flags: int = 0,
) -> list[Any]:
    """Return what `socket.getaddrinfo` returns."""
    address = (resolve(asker, host).ip, port_of(port))
    return [(socket.AF_INET, type or socket.SOCK_STREAM, proto or socket.IPPROTO_TCP, "", address)]


def addresses_of(host: Machine, name: Any, port: int | None) -> list[tuple[str, int]]:
    """Return where a server binds: this host's own address, whatever wildcard was written."""
    names = name if isinstance(name, list | tuple) else [name]
    found = []
    for one in names:
        if host.world.find(one, host) is not host:
            raise OSError(errno.EADDRNOTAVAIL, f"error while attempting to bind on address {(one, port)!r}")
        found.append((host.ip, port or host.ephemeral_port()))
    # Names of one host are one address.
    return list(dict.fromkeys(found)) if port else found[:1]
