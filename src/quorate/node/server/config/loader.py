"""Reads and checks a configuration. Unknown keys are refused with a suggestion."""

import difflib
import ipaddress
import re
from collections.abc import Callable, Mapping
from functools import reduce
from typing import Any, Final, get_args, get_type_hints

import msgspec

from quorate.base.common.exposure import why_exposed
from quorate.base.env import parse_address
from quorate.kernel.errors import ConfigError
from quorate.node.doors.access import configured_users
from quorate.node.server.config.feasibility import MULTI_LEADER_KEYS, NOT_FOR_MULTI_LEADER, keyspace_problems
from quorate.node.server.config.keyspaces import Keyspace
from quorate.node.server.config.positions import naming_lines, parse_toml
from quorate.node.server.config.schema import Config
from quorate.node.store import User, access

CLUSTER_BYTES_MAX: Final = 200
_RANGES: Final = {
    "client_count_max": (1, 1_000_000),
    "client_bytes_max": (1 << 20, 1 << 40),
    "all_clients_bytes_max": (1 << 20, 1 << 40),
    "cache_bytes_max": (0, 1 << 63),
    "inflight_batch_max": (1, 1_000),
    "election_timeout_ms": (50, 60_000),
    "heartbeat_interval_ms": (5, 20_000),
    "request_timeout_ms": (50, 3_600_000),
    "slow_sync_ms": (0, 60_000),
    "scrub_interval_s": (0, 1 << 30),
    "scrub_bytes_per_s": (1 << 10, 1 << 40),
    "replace_after_ms": (0, 1 << 40),
    "trailing_entry_count": (0, 10_000_000),
    "memory_bytes_max": (16 << 20, 1 << 50),
    "segment_bytes_max": (64 << 10, 4 << 30),
    "reserve_bytes": (0, 1 << 30),
    "free_bytes_min": (0, 1 << 50),
    "state_bytes_max": (0, 1 << 50),
}
"""The smallest and largest value of keys in [limits], [timing] and [storage]. Others must be above 0."""


def load(text: str, *, name: str = "configuration") -> Config:
    """Return the configuration in a TOML text.

    Raises:
        ConfigError: The message names the file, the key and its line, and suggests a known key for an unknown one.
    """
    with naming_lines(text, name):
        config = parse(text, name=name)
        check(config, name=name)
    return config


def parse(text: str, *, name: str = "configuration", expand: Callable[[Any], Any] = dict) -> Config:
    """Return the configuration in a TOML text without checking that its values are consistent.

    `expand` replaces references in the parsed tables.

    Raises:
        ConfigError: as for `load`, without the line of a key.
    """
    tree = expand(parse_toml(text, name))
    _refuse_unknown(tree, Config, name, "")
    for table in ("peers", "redis", "nodes"):
        keys = tree.get(table, {})
        if isinstance(keys, dict):
            for key in keys:
                if not str(key).isdigit() or int(key) < 1:
                    raise ConfigError(f"{name}: {table}.{key}: a node id is a whole number from 1")
    databases = eviction.get("databases") if isinstance(eviction := tree.get("eviction"), dict) else None
    for key in databases if isinstance(databases, dict) else ():
        if not str(key).removeprefix("-").isdigit():
            raise ConfigError(f"{name}: eviction.databases.{key}: give the number of a database")
    try:
        return msgspec.convert(tree, Config, strict=False)
    except msgspec.ValidationError as cause:
        raise ConfigError(f"{name}: {_wrong_value(tree, str(cause))}") from cause


def _wrong_value(tree: dict[str, Any], message: str) -> str:
    """Return a message of msgspec as "KEY: problem".

    msgspec writes `[...]` for any entry of a table, so each entry is tried alone. This changes the tree.
    """
    problem, _, place = message.partition(" - at `$.")
    key = place.removesuffix("`")
    if "[...]" in key:
        parents = key.partition("[...]")[0].split(".")
        table = reduce(lambda outer, part: outer[part], parents, tree)
        for title, entry in list(table.items()):
            table.clear()
            table[title] = entry
            try:
                msgspec.convert(tree, Config, strict=False)
            except msgspec.ValidationError as cause:
                if str(cause) == message:
                    key = key.replace("[...]", f".{title}", 1)
                    break
    return f"{key}: {problem}" if key else message


def to_keyspaces(tables: Mapping[str, Any], *, name: str = "keyspaces") -> dict[str, Keyspace]:
    """Return declarations as a program gives them, with the words of [keyspaces.NAME]; not checked any further.

    Raises:
        ConfigError: an unknown key, with the nearest known one, or a value of the wrong type.
    """
    if not isinstance(tables, Mapping):
        raise ConfigError(f'{name} must be a dict, got {tables!r}; for a file, pass tomllib.load(file)["keyspaces"]')
    tree = {"keyspaces": dict(tables)}
    _refuse_unknown(tree, Config, name, "")
    try:
        return msgspec.convert(tree["keyspaces"], dict[str, Keyspace], strict=False)
    except msgspec.ValidationError as cause:
        raise ConfigError(f"{name}: {cause}") from cause


def check(config: Config, *, name: str = "configuration") -> None:
    """Raise ConfigError when values contradict each other."""
    if config.node < 1:
        raise ConfigError(f"{name}: node: must be 1 or more")
    if config.drills and not config.http_password:
        raise ConfigError(f"{name}: drills: set http_password too, which protects them")
    if config.audit and config.backups.repository:
        raise ConfigError(f"{name}: backups: an audit log is backed up by copying the directory of a stopped node")
    if config.node not in config.peers:
        raise ConfigError(f"{name}: peers: node {config.node} itself must be listed")
    addresses = {node: parse_address(text, f"{name}: peers.{node}") for node, text in sorted(config.peers.items())}
    doubled = [node for node, address in addresses.items() if list(addresses.values()).count(address) > 1]
    if doubled:
        raise ConfigError(f"{name}: peers: nodes {doubled} have the same address")
    for key in ("peer", "redis", "http", "dns", "etcd", "postgresql"):
        text = getattr(config.listen, key)
        if text or (key == "peer" and len(addresses) > 1):
            parse_address(text, f"{name}: listen.{key}")
    if config.listen.etcd and config.design.name != "raft":
        raise ConfigError(f"{name}: listen.etcd: the port needs replication by raft, got {config.design.name}")
    if config.listen.postgresql and not config.listen.redis:
        raise ConfigError(f"{name}: listen.postgresql: set listen.redis too, through which its sessions reach the data")
    ports = [text for text in msgspec.structs.astuple(config.listen) if text[-2:] != ":0"]
    for text in ports:
        if text and ports.count(text) > 1:
            raise ConfigError(f"{name}: listen: two ports have the address {text}")
    for node, text in sorted(config.redis.items()):
        parse_address(text, f"{name}: redis.{node}")
    if not config.data:
        raise ConfigError(f"{name}: data: a directory is needed")
    if not 1 <= len(config.cluster.encode()) <= CLUSTER_BYTES_MAX:
        raise ConfigError(f"{name}: cluster: a name has 1 to {CLUSTER_BYTES_MAX} bytes")
    if config.timing.heartbeat_interval_ms * 3 > config.timing.election_timeout_ms:
        raise ConfigError(f"{name}: timing: heartbeat_interval_ms must be at most a third of election_timeout_ms")
    if not 1 <= config.group_count <= 1024:
        raise ConfigError(f"{name}: group_count: must be from 1 to 1024")
    _check_design(config, name)
    _check_access(config, name)
    _check_postgresql(config, name)
    check_keyspaces(config, name=name)
    for db in config.eviction.databases:
        if config.eviction.databases[db].maxmemory not in ("", 0, "0") and (refusal := config.eviction_refusal(db)):
            raise ConfigError(f"{name}: eviction.databases.{db}: {refusal}")
    if any(config.tls.files) and not all(config.tls.files):
        raise ConfigError(f"{name}: tls: certificate, key and authority are needed together")
    for table in ("limits", "timing", "storage"):
        for key, value in msgspec.structs.asdict(getattr(config, table)).items():
            least, most = _RANGES.get(key, (1, 1 << 40))
            if not isinstance(value, str) and not least <= value <= most:
                raise ConfigError(f"{name}: {table}.{key}: must be from {least} to {most}, got {value}")
    if config.limits.all_clients_bytes_max < config.limits.client_bytes_max:
        raise ConfigError(f"{name}: limits: all_clients_bytes_max must be at least client_bytes_max")
    if config.tls.ports and not config.tls.certificate:
        raise ConfigError(f"{name}: tls.{config.tls.ports[0]}: certificate, key and authority are needed")


def users_in(config: Config) -> dict[str, User]:
    """Return the users of a configuration. Raise ConfigError."""
    return configured_users({"default": config.password, "admin": config.admin_password}, config.access.users)


def require_protection(config: Config, *, name: str) -> None:
    """Raise ConfigError if a node would be open to the network, and has not declared that.

    Only a start needs it. Other commands also read the files of nodes that have run without this rule.
    """
    if config.trusted_network:
        return
    default, postgresql = users_in(config)["default"], config.postgresql
    reason = why_exposed(
        msgspec.structs.asdict(config.listen),
        has_password=not (default.is_enabled and access.NO_PASSWORD in default.hashes),
        has_tls=bool(config.tls.certificate),
        plain_server="" if postgresql.certificate else postgresql.server,
    )
    if reason:
        raise ConfigError(f"{name}: {reason}")


def _check_access(config: Config, name: str) -> None:
    access = config.access
    try:
        users_in(config)
        for network in access.dns_networks:
            ipaddress.ip_network(network)
    except ConfigError as cause:
        raise ConfigError(f"{name}: {cause}") from None
    except ValueError as cause:
        raise ConfigError(f"{name}: access.dns_networks: {cause}") from None
    if not {*access.http_login} <= {"status", "registry"}:
        raise ConfigError(f'{name}: access.http_login: must list "status" or "registry", got {list(access.http_login)}')
    if 0 < len(access.trail_key) < 16:
        raise ConfigError(f"{name}: access.trail_key: must have at least 16 characters, got {len(access.trail_key)}")
    if config.http_password.startswith("scrypt:"):
        raise ConfigError(f"{name}: http_password: cannot be a hash; remove it, and log in as a user with +@monitor")


def _check_postgresql(config: Config, name: str) -> None:
    table = config.postgresql
    if not table.listen:
        return
    promises = config.design.promises(config.node_ids)
    if config.audit or promises.may_lose_writes or promises.has_stale_reads or promises.witness_count:
        raise ConfigError(
            f"{name}: postgresql: every node needs the current record of the election, which replication by "
            f"{config.design} can lose or withhold. Use raft, or a synchronous design with witnesses = 0"
        )
    taken = {text.rpartition(":")[2]: f"listen.{key}" for key, text in msgspec.structs.asdict(config.listen).items()}
    for key in ("listen", "server", "read_listen") if table.read_listen else ("listen", "server"):
        port = parse_address(getattr(table, key), f"{name}: postgresql.{key}").port
        if not port or str(port) in taken:
            other = f"that of {taken[str(port)]}" if port else "0"
            raise ConfigError(f"{name}: postgresql.{key}: needs a port of its own, got {other}")
        taken[str(port)] = f"postgresql.{key}"
    if table.certificate and not config.tls.authority:
        raise ConfigError(f"{name}: postgresql.certificate: set [tls] too, whose authority the standbys trust")


def _check_design(config: Config, name: str) -> None:
    try:
        promises = config.design.promises(config.node_ids)
        if config.design.machine.SIGNS:
            config.signing.keys(config.cluster, config.node_id, config.node_ids)
    except ConfigError as cause:
        raise ConfigError(f"{name}: replication: {cause}") from cause
    design = config.design
    if config.audit and design.name not in ("pbft", "honeybadger"):
        raise ConfigError(f"{name}: audit: replication.by must be pbft or honeybadger, got {design.name!r}")
    if config.audit and config.keyspaces:
        raise ConfigError(f"{name}: audit: keyspaces trust all members; move them to another cluster")
    if config.lease_reads and design.name != "raft":
        raise ConfigError(f"{name}: lease_reads: only raft supports it, but replication.by is {design.name!r}")
    if config.join and not design.machine.CHANGES_MEMBERS:
        raise ConfigError(f"{name}: join: {design.name} cannot change its members; list all nodes from the start")
    is_weak = promises.may_lose_writes or promises.has_stale_reads
    for key, keyspace in config.keyspaces.items():
        if keyspace.kind != "raft" and (promises.witness_count or is_weak):
            raise ConfigError(
                f"{name}: keyspaces.{key}: every node needs the current placement of its keys, which {design} "
                "does not provide. Use raft, or a synchronous design with witnesses = 0"
            )
        if is_weak and keyspace.consistency == "linearizable":
            raise ConfigError(f"{name}: keyspaces.{key}.consistency: {design} is not linearizable; remove one of them")


def check_keyspaces(config: Config, *, name: str = "configuration") -> None:
    """Raise ConfigError with the reason if a keyspace cannot be provided as declared."""
    for title, refusal in keyspace_problems(config):
        raise ConfigError(f"{name}: keyspaces.{title}{'.' if refusal.key else ''}{refusal.key}: {refusal.sentence}")
    for node, site in sorted(config.nodes.items()):
        if not 0 < site.weight <= 1_000:
            raise ConfigError(f"{name}: nodes.{node}.weight: must be above 0 and at most 1000")
    for title, text in sorted(config.merges.items()):
        if not re.fullmatch(r"[\w.]+:\w+", text):
            raise ConfigError(f"{name}: merges.{title}: {text!r} is not module:function")


def _refuse_unknown(tree: dict[str, Any], kind: type, name: str, prefix: str) -> None:
    hints = get_type_hints(kind)
    for key, value in tree.items():
        if key not in hints:
            near = difflib.get_close_matches(key, list(hints), n=1, cutoff=0.5)
            hint = f"; did you mean {prefix}{near[0]}?" if near else f"; known are {', '.join(sorted(hints))}"
            raise ConfigError(f"{name}: unknown key {prefix}{key}{hint}")
        # Checked here too, because `write = "QUORUM"` cannot be told from the default later.
        if tree.get("by") == "multi-leader" and key not in MULTI_LEADER_KEYS:
            raise ConfigError(f"{name}: {prefix}{key}: {NOT_FOR_MULTI_LEADER}")
        inner = hints[key]
        if not isinstance(value, dict) and (
            _values_of(inner) or (isinstance(inner, type) and issubclass(inner, msgspec.Struct))
        ):
            raise ConfigError(f"{name}: {prefix}{key} is a table, written as [{prefix}{key}]")
        if isinstance(value, dict) and isinstance(inner, type) and issubclass(inner, msgspec.Struct):
            _refuse_unknown(value, inner, name, f"{prefix}{key}.")
        elif isinstance(value, dict) and _values_of(inner) is not None:
            for title, table in value.items():
                if isinstance(table, dict):
                    _refuse_unknown(table, _values_of(inner) or inner, name, f"{prefix}{key}.{title}.")
        elif isinstance(value, dict) and not get_args(inner):
            raise ConfigError(f"{name}: {prefix}{key} is not a table")


def _values_of(hint: Any) -> type[msgspec.Struct] | None:
    """Return the value type of a table of tables; None for any other type."""
    args = get_args(hint)
    inner = args[1] if len(args) == 2 else None
    return inner if isinstance(inner, type) and issubclass(inner, msgspec.Struct) else None
