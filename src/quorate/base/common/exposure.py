"""What a node needs before it listens beyond its own machine."""

import ipaddress
from collections.abc import Mapping
from typing import Final

DECLARATION: Final = "trusted_network"
# DNS has no logins, so a password would not protect it.
_CLIENT_PORTS: Final = ("redis", "http", "etcd", "postgresql")


def is_beyond_loopback(address: str) -> bool:
    """Return whether other machines may reach a host:port. A name other than localhost counts as such."""
    host = address.rpartition(":")[0].strip("[]")
    try:
        return not ipaddress.ip_address(host).is_loopback
    except ValueError:
        return bool(address) and host != "localhost"


def why_exposed(listen: Mapping[str, str], *, has_password: bool, has_tls: bool, plain_server: str = "") -> str:
    """Return what strangers on the network could use, with the remedies; "" if nothing.

    Args:
        listen: The table [listen].
        has_password: Whether a client needs one.
        has_tls: Whether the peers use it.
        plain_server: The address of its PostgreSQL server, if that has no certificate.
    """
    open_ports = [] if has_password else [key for key in _CLIENT_PORTS if is_beyond_loopback(listen[key])]
    needs = [f"listen.{key} is {listen[key]}, so set `password`" for key in open_ports[:1]]
    if not has_tls and is_beyond_loopback(listen["peer"]):
        needs.append(f"listen.peer is {listen['peer']}, so set [tls]")
    if is_beyond_loopback(plain_server):
        needs.append(f"postgresql.server is {plain_server}, so set postgresql.certificate for TLS")
    if not needs:
        return ""
    return (
        f"other machines can reach this node: {'; '.join(needs)}. If you trust all of them, add this line at the top "
        f"of its file instead: {DECLARATION} = true"
    )
