"""How applications find the nodes after a change of the hosts: by the cluster's name, or by new settings."""

from collections.abc import Iterator, Mapping, Sequence

from quorate.cli.deploy.nodes import Wanted
from quorate.postgresql.host_order import addresses_of


def record_problem(name: str, hosts: Sequence[str]) -> str:
    """Return how the addresses of a name differ from those of the hosts, and the right record; empty if they agree."""
    of_hosts, of_name = {host: addresses_of(host) for host in hosts}, addresses_of(name)
    faults = [f"lacks {host}" for host, addresses in of_hosts.items() if not set(addresses) & set(of_name)]
    members = {address for addresses in of_hosts.values() for address in addresses}
    faults += [f"has {address}, which is not a member" for address in of_name if address not in members]
    if not faults:
        return ""
    summary = f"{name} {' and '.join(faults) if of_name else 'has no address'}. Give it exactly these records:"
    return "\n  ".join([summary, *_records(name, of_hosts)])


def _records(name: str, of_hosts: Mapping[str, list[str]]) -> Iterator[str]:
    for host, addresses in of_hosts.items():
        # The nodes of `init` listen only on IPv4.
        usual = [address for address in addresses if ":" not in address] or addresses or ["ADDRESS"]
        yield from (f"{name}. 60 IN {'AAAA' if ':' in address else 'A'} {address}    ; {host}" for address in usual)


def new_settings(nodes: Sequence[Wanted]) -> str:
    """Return the parts of an application's settings that name the hosts."""
    lines = ["Give your applications these hosts. Their logins and all other settings stay:"]
    lines.append(f"quorate://{','.join(wanted.config.redis[wanted.node] for wanted in nodes)}/PROJECT")
    for variable, key in (("DATABASE_URL", "listen"), ("REPORTS_URL", "read_listen")):
        listening = {wanted.host: getattr(wanted.config.postgresql, key) for wanted in nodes}
        if ports := {host: text.rpartition(":")[2] for host, text in listening.items() if text}:
            hosts, numbers = ",".join(ports), ",".join(ports.values())
            lines.append(f'{variable}: …@{hosts}/…    Django: "HOST": "{hosts}", "PORT": "{numbers}"')
    return "\n  ".join(lines) + "\nWith `quorate init DIRECTORY --dns-name NAME`, they would never change again."
