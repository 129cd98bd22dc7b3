"""Makes a URL from the host, port, name and options with which Django and SQLAlchemy describe a database."""

from collections.abc import Mapping
from typing import Any, Final
from urllib.parse import quote, urlencode

from quorate.kernel.errors import UsageError

_DEFAULT_PORT: Final = "6380"
_LOGIN: Final = ("user", "password", "authority", "certificate", "key")
# The options that choose the client, with their names in a URL.
CLIENT_OPTIONS: Final = {
    **{name: name for name in (*_LOGIN, "directory", "keyspace", "node", "request_timeout")},
    "sslrootcert": "authority",
    "sslcert": "certificate",
    "sslkey": "key",
}


def url_of_parts(hosts: str, ports: object, name: str) -> str:
    """Return the URL of a database. As in libpq, commas separate several hosts, with one port for all or for each."""
    host_list = [one.strip() for one in hosts.split(",") if one]
    port_list = [one.strip() or _DEFAULT_PORT for one in str(ports or "").split(",")]
    if len(port_list) == 1:
        port_list *= len(host_list)
    if len(port_list) != len(host_list):
        raise UsageError(f"could not match {len(port_list)} port numbers to {len(host_list)} hosts")
    return f"quorate://{','.join(map(_address, host_list, port_list))}/{quote(name, safe='')}"


def with_default_port(address: str) -> str:
    """Return an address of a URL with its port."""
    if not address or ":" in address.rpartition("]")[2]:
        return address
    return f"{address}:{_DEFAULT_PORT}"


def _address(host: str, port: str) -> str:
    if "/" in host:
        raise UsageError(f"the host must be the address of a node, got the path {host!r}")
    if host.count(":") == 1 or "]:" in host:
        return host
    return f"[{host.strip('[]')}]:{port}" if ":" in host else f"{host}:{port}"


def with_client_options(url: str, options: Mapping[str, Any]) -> str:
    """Add those of some options to a URL that choose the client."""
    own = {CLIENT_OPTIONS[name]: value for name, value in options.items() if name in CLIENT_OPTIONS and value}
    if not own:
        return url
    return f"{url}{'&' if '?' in url else '?'}{urlencode(own, doseq=True)}"
