"""A design checklist that is answered from the configuration of a node."""

from collections import Counter
from collections.abc import Iterator
from pathlib import Path
from typing import Final

from quorate.lab.show.stage import table
from quorate.node.process.config_file import load_config
from quorate.node.server import Config, Keyspace, Site, load, users_in
from quorate.node.store import access

_EXAMPLE: Final = """
node = 1
data = "data"
peers = { 1 = "10.0.0.1:7100", 2 = "10.0.0.2:7100", 3 = "10.0.0.3:7100" }
nodes = { 1 = { zone = "a" }, 2 = { zone = "a" }, 3 = { zone = "b" } }
keyspaces.carts = { replication = { by = "leaderless" }, prefix = "cart:" }
"""


def checklist(config: str = "") -> Iterator[str]:
    """Answer five questions and run eight checks on the TOML file of a node, without contacting its cluster."""
    node = load_config(Path(config)) if config else load(_EXAMPLE)
    yield f"{config or 'An example (append your own TOML file)'}: {node.design} on nodes {list(node.node_ids)}\n"
    yield table("|question|answer", ((number, *row) for number, row in enumerate(_answers(node), 1)))
    checks = _checks(node)
    yield "\n" + table("|check|problem", (("✗" if found else "✓", claim, found) for claim, found in checks.items()))
    yield f"\n{sum(not found for found in checks.values())} of {len(checks)} checks pass."


def _answers(node: Config) -> list[tuple[str, str]]:
    promises, keyspaces = node.design.promises(node.node_ids), node.keyspaces.items()
    level = "reads may be stale" if promises.has_stale_reads or promises.may_lose_writes else "linearizable"
    weaker = "".join(f"; {name}: {one.consistency or 'eventual'}" for name, one in keyspaces if one.is_leaderless)
    available = [name for name, one in keyspaces if _writes_alone(one) or one.replication.sloppy]
    spread = [name for name, one in keyspaces if one.kind in ("ranges", "leaderless")]
    return [
        ("How consistent is the data?", level + weaker),
        ("What stays writable without a majority?", ", ".join(available) or "nothing"),
        ("What does a write wait for?", f"messages: {promises.write_delay_count}, syncs: {promises.sync_count}"),
        ("What grows with more nodes?", ", ".join(spread) or "nothing"),
        ("Which failures does it survive?", f"crashes: {promises.crash_count}, liars: {promises.byzantine_count}"),
    ]


def _checks(node: Config) -> dict[str, str]:
    """Return each claim with what contradicts it; "" if it holds."""
    promises, keyspaces = node.design.promises(node.node_ids), node.keyspaces.items()

    def beyond_tolerance(kind: str, places: list[str]) -> str:
        [(place, count)] = Counter(places).most_common(1)
        if count <= promises.crash_count:
            return ""
        return f"{kind} {place} has {count} of {len(places)} nodes" if place else f"nodes.N.{kind} is not set"

    def listed(problems: dict[str, bool]) -> str:
        return ", ".join(problem for problem, is_found in problems.items() if is_found)

    sites = [node.nodes.get(number, Site()) for number in node.node_ids]
    default = users_in(node)["default"]
    ports = [port for port in ("redis", "http", "dns", "etcd") if getattr(node.listen, port)]
    return {
        "It survives the loss of a host": beyond_tolerance("host", [one.host for one in node.peer_addresses.values()]),
        "It survives the loss of a zone": beyond_tolerance(
            "zone", ["/".join(filter(None, (site.datacenter, site.zone))) for site in sites]
        ),
        "Acknowledged writes survive a failover": listed(
            {f"{node.design} may lose them": promises.may_lose_writes}
            | {f"{name}: acknowledge = false": not one.acknowledge for name, one in keyspaces}
            | {f"{name}: one copy": _writes_alone(one) or one.replication.replicas == 1 for name, one in keyspaces}
        ),
        "Results do not depend on clocks": listed(
            {"lease_reads": node.lease_reads}
            | {f"{name}: last write wins": one.is_leaderless and one.rule == "lww" for name, one in keyspaces}
            | {f"{name}: interval time": one.time == "interval" for name, one in keyspaces}
        ),
        "Traffic is encrypted": listed(
            {f"{port} port": port not in node.tls.ports for port in ports}
            if node.tls.certificate
            else {"[tls] is not set": True}
        ),
        "Clients must log in": listed(
            {"password is not set": default.is_enabled and access.NO_PASSWORD in default.hashes}
        ),
        "Metrics can be scraped": listed({"listen.http is not set": not node.listen.http}),
        "Failure drills are off": listed({"drills = true": node.drills}),
    }


def _writes_alone(keyspace: Keyspace) -> bool:
    is_one = str(keyspace.replication.write).upper() in ("1", "ONE", "LOCAL_ONE", "ANY")
    return keyspace.is_multi_leader or (keyspace.is_leaderless and is_one)
