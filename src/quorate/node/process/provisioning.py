"""Writes configurations, certificates and passwords for a new cluster, and later for one more node.

A node needs only `node-ID.*`, `ca.pem`, `backup-key`, and with PostgreSQL `postgresql.*`, in one directory. The others
stay with the administrator.
"""

import json
import re
import secrets
import shlex
from collections.abc import Collection, Mapping, Sequence
from pathlib import Path
from typing import Any, Final

import msgspec

from quorate.base.env import parse_address
from quorate.base.runtime import make_certificates, shared_files, write_secret
from quorate.base.runtime.encryption import add_key
from quorate.kernel.errors import UsageError
from quorate.node.doors.access import hash_password
from quorate.node.process.compose_file import compose_text
from quorate.node.process.config_file import read_text
from quorate.node.process.lineage import successor_location
from quorate.node.process.local_postgresql import NO_POSTGRESQL, check_read_ports, with_read_port
from quorate.node.server import Backups, parse_toml
from quorate.postgresql.scram import stored_password
from quorate.postgresql.urls import hosts_of_url

_LOOPBACK: Final = ("127.0.0.1", "localhost")
_HOST: Final = r"[\w-]{1,63}(\.[\w-]{1,63})*"
_PORT_OFFSETS: Final = {"redis": 0, "peer": 720, "http": 800}
_ADDRESS_KEYS: Final = ("listen", "server", "read_listen")
_SERVER_PORT_OFFSET: Final = 900
# If an editor has changed the line ends, the first line is all that a shell reads correctly. So it runs the rest.
# Its first word takes a byte order mark, and its comment takes a carriage return.
_FIND_DIRECTORY: Final = """\
: 2>/dev/null; quorate_dir=%s; \
if [ -n "${BASH_VERSION-}" ]; then quorate_dir=$BASH_SOURCE; elif [ -n "${ZSH_VERSION-}" ]; then quorate_dir=$0; fi; \
if grep -qs "$(printf '\\r')" "$quorate_dir"; then eval "$(tr '\\r' '\\n' < "$quorate_dir" | sed 1d)"; return; fi #
# bash and zsh know where this file is. For other shells, correct the path above after you copy or rename the directory.
quorate_dir=$(realpath -- "$quorate_dir") || return
quorate_dir=${quorate_dir%%/*}
"""
S3_FILE: Final = "s3-env"
"""The variables for S3, in a form that both a shell and systemd read."""
_READ_S3_FILE: Final = f"""\
if [ -z "${{AWS_ACCESS_KEY_ID-}}${{AWS_PROFILE-}}" ] && [ -f "$quorate_dir/{S3_FILE}" ]; then
  eval "$(tr '\\r' '\\n' < "$quorate_dir/{S3_FILE}" | sed -n 's/^AWS_/export &/p')"
fi
"""
_PROMETHEUS: Final = """\
# For `prometheus --config.file`. It needs the four files that it names, in its own directory.
rule_files: [alerts.yml]
scrape_configs:
  - job_name: %s
    scrape_interval: 15s
    file_sd_configs: [{files: [prometheus-targets.json]}]
    authorization: {credentials_file: http-password}
    scheme: https
    tls_config: {ca_file: ca.pem}
"""
Table = dict[str, Any]


def write_cluster(
    directory: Path, hosts: Sequence[str], port: int, *, backups: str = "", keep: str = "7d", mount: str = ""
) -> None:
    """Write the files for one node on each host, with `port` for Redis clients. Raise UsageError before writing."""
    _check_hosts(hosts)
    if not backups and hosts[0] not in _LOOPBACK:
        raise UsageError("give --backups with s3://bucket/prefix or a directory that all hosts share, or with none")
    if directory.exists() and any(directory.iterdir()):
        raise UsageError(f"{directory} is not empty; choose another directory, or add a node with --add HOST")
    passwords = {name: secrets.token_hex(16) for name in ("password", "admin-password", "http-password", "trail-key")}
    config: Table = {
        "node": 1,
        "cluster": f"quorate-{secrets.token_hex(3)}",
        "data": "/var/lib/quorate",
        "password": hash_password(passwords["password"].encode(), secrets.token_bytes(16)),
        "admin_password": hash_password(passwords["admin-password"].encode(), secrets.token_bytes(16)),
        "http_password": passwords["http-password"],
        "listen": {kind: f"0.0.0.0:{port + offset}" for kind, offset in _PORT_OFFSETS.items()},
        "peers": {},
        "redis": {},
        "tls": {
            "authority": "${dir}/ca.pem",
            "redis": True,
            "http": True,
            "etcd": True,
            "optional_on": ["redis", "http", "etcd"],
        },
        "access": {"http_login": ["status", "registry"], "trail_key": passwords["trail-key"]},
    }
    config["backups"] = _backups_table(directory, hosts, backups, keep)
    if mount:
        config["storage"] = {"mount": mount}
        config["data"] = _data_on(Path(mount), directory, hosts, config["data"])
    nodes = [_add_node(config, node, host) for node, host in enumerate(hosts, 1)]
    for own, host in zip(nodes, hosts, strict=True):
        _write_node(directory, own, host)
    for name, password in passwords.items():
        write_secret(directory / name, password)
    add_key(directory / "backup-key")
    write_secret(directory / ".gitignore", "*\n")
    write_secret(directory / "prometheus.yml", _PROMETHEUS % config["cluster"])
    write_secret(directory / "alerts.yml", read_text(shared_files() / "monitoring" / "alerts.yml"))
    write_env(directory, config)


def write_s3_variables(directory: Path, variables: Mapping[str, str]) -> None:
    """Write the file from which the nodes of `quorate deploy` get their login at S3."""
    lines = "".join(f"{name}={shlex.quote(value)}\n" for name, value in sorted(variables.items()))
    write_secret(directory / S3_FILE, f"# The nodes' variables for S3, as AWS_NAME=value.\n{lines}")


def _data_on(mount: Path, directory: Path, hosts: Sequence[str], usual: str) -> str:
    if not mount.is_absolute():
        raise UsageError(f"--mount must be an absolute path, got {str(mount)!r}")
    if hosts[0] in _LOOPBACK and not directory.resolve().is_relative_to(mount.resolve()):
        raise UsageError(f"nodes on this machine keep their data in {directory}, which is not below {mount}")
    return usual if Path(usual).is_relative_to(mount) else str(mount / "quorate")


def _backups_table(directory: Path, hosts: Sequence[str], repository: str, keep: str) -> Table:
    if repository == "none":
        return {"wanted": False, **_backups_table(directory, hosts, "", keep)}
    try:
        Backups(repository, keep)
    except ValueError as cause:
        raise UsageError(f"backups: {cause}") from None
    if repository and "://" not in repository:
        if hosts[0] in _LOOPBACK:
            path, root = Path(repository).expanduser().resolve(), directory.resolve()
            repository = f"${{dir}}/{path.relative_to(root)}" if path.is_relative_to(root) else str(path)
        elif not Path(repository).is_absolute():
            raise UsageError(f"backups: give s3://… or an absolute path that all hosts share, got {repository!r}")
    return {"repository": repository, "keep": keep, "key": "${dir}/backup-key"}


def newest_config(directory: Path) -> Table:
    """Return the file of the node that was added last, whose tables name the present nodes. Raise UsageError."""
    ids = [int(path.stem[5:]) for path in directory.glob("node-*.toml") if path.stem[5:].isdecimal()]
    if not ids or not all((directory / name).exists() for name in ("ca.pem", "env")):
        raise UsageError(f"{directory} was not written by `quorate init`")
    newest = directory / f"node-{max(ids)}.toml"
    return parse_toml(read_text(newest), str(newest))


def predecessors_of(directory: Path, node: int) -> list[int]:
    """Return the nodes that `write_next_node` has replaced by a node: the file before its own still names them.

    Their own predecessors follow, because a node may be replaced before it has become a member.
    """
    paths = [directory / f"node-{number}.toml" for number in (node - 1, node)]
    if not paths[0].exists():
        return []
    before, after = (parse_toml(read_text(path), str(path))["peers"] for path in paths)
    replaced = [int(old) for old in before if old not in after]
    return [one for old in replaced for one in (old, *predecessors_of(directory, old))]


def write_next_node(directory: Path, host: str, replaced_node: int | None = None) -> tuple[int, list[str]]:
    """Write the files of one more node, with the settings of the newest one.

    It replaces `replaced_node`, and a node with the same address.

    Returns:
        Its id, and the commands that make it a member.
    """
    ids = [int(path.stem[5:]) for path in directory.glob("node-*.toml") if path.stem[5:].isdecimal()]
    if not ids or not all((directory / name).exists() for name in ("ca.pem", "env")):
        raise UsageError(f"{directory} was not written by `quorate init`; run it without --add first")
    node, newest = max(ids) + 1, directory / f"node-{max(ids)}.toml"
    try:
        config = {**parse_toml(read_text(newest), str(newest)), "join": True}
        _check_hosts(list({host, *(parse_address(text, "peers").host for text in config["peers"].values())}))
        if name := config.get("dns_name"):
            check_dns_name(name, [host])
        config = _add_node(config, node, host)
    except (KeyError, TypeError) as cause:
        raise UsageError(f"cannot copy {newest} ({cause!r}); correct it, or write the new file by hand") from cause
    peer, redis = config["peers"][str(node)], config["redis"][str(node)]
    others = {old: address for old, address in config["peers"].items() if old != str(node)}
    if replaced_node is not None and str(replaced_node) not in others:
        raise UsageError(f"--replace must be one of the nodes {', '.join(others)}, got {replaced_node}")
    replaced = [old for old, address in others.items() if address == peer or old == str(replaced_node)]
    for table in ("peers", "redis"):
        config[table] = {other: address for other, address in config[table].items() if other not in replaced}
    _write_node(directory, config, host)
    if "postgresql" in config:
        _certify_postgresql(directory, config)
    write_env(directory, config)
    if replaced and peer not in others.values() and config.get("replication", {}).get("by", "raft") == "raft":
        return node, [f"quorate cluster members replace {old} {node} {peer} {redis}" for old in replaced]
    return node, [
        *(f"quorate cluster members remove {old}" for old in replaced),
        f"quorate cluster members add {node} {peer} {redis}",
    ]


def add_postgresql(directory: Path, port: int) -> None:
    """Add [postgresql] to the files of a cluster, new or running, with `port` for applications. Raise UsageError."""
    paths = sorted(directory.glob("node-*.toml"))
    if not paths or not all((directory / name).exists() for name in ("ca.pem", "env")):
        raise UsageError(f"{directory} was not written by `quorate init`; choose an empty directory for a new cluster")
    configs = {path: parse_toml(read_text(path), str(path)) for path in paths}
    if any("postgresql" in config for config in configs.values()):
        raise UsageError(f"the files in {directory} have [postgresql] already")
    password, texts = secrets.token_hex(16), {}
    for path, config in configs.items():
        redis = parse_address(config["listen"]["redis"], f"{path}: listen.redis")
        shift = config["node"] - 1 if redis.host in _LOOPBACK else 0
        config["postgresql"] = {
            "listen": f"{redis.host}:{port + shift}",
            "server": f"{redis.host}:{redis.port + _SERVER_PORT_OFFSET}",
            "certificate": "${dir}/postgresql.pem",
            "key": "${dir}/postgresql.key",
            "app_password": stored_password(password),
        }
        if config["listen"].get("postgresql", "").endswith(f":{port + shift}"):
            raise UsageError(
                f"in {path}, port {port + shift} serves the embedded tables; give another --postgresql-port"
            )
        texts[path] = read_text(path) + "\n" + msgspec.toml.encode({"postgresql": config["postgresql"]}).decode()
    newest = max(configs.values(), key=lambda config: int(config["node"]))
    _certify_postgresql(directory, newest)
    write_secret(directory / "postgresql-password", password)
    for path, text in texts.items():
        write_secret(path, text)
    write_env(directory, newest)


def check_read_port(hosts: Sequence[str], redis_port: int, postgresql_port: int | None, read_port: int) -> None:
    """Raise UsageError if a new cluster cannot have a read port, before any of its files is written."""
    if postgresql_port is None:
        raise UsageError(NO_POSTGRESQL)
    others = [postgresql_port, *(redis_port + offset for offset in (*_PORT_OFFSETS.values(), _SERVER_PORT_OFFSET))]
    count = len(hosts) if hosts[0] in _LOOPBACK else 1
    check_read_ports(range(read_port, read_port + count), [port + shift for port in others for shift in range(count)])


def set_read_port(directory: Path, port: int) -> None:
    """Give all nodes of a cluster, new or running, a read port, or with 0 none. Raise before any change."""
    if "postgresql" not in newest_config(directory):
        raise UsageError(NO_POSTGRESQL)
    configs = {path: parse_toml(read_text(path), str(path)) for path in sorted(directory.glob("node-*.toml"))}
    tables = {path: config["postgresql"] for path, config in configs.items() if "postgresql" in config}
    taken = [text for config in configs.values() for text in config["listen"].values() if text]
    taken += [table[key] for table in tables.values() for key in ("listen", "server")]
    texts = {}
    for path, table in tables.items():
        host = parse_address(table["listen"], f"{path}: postgresql.listen").host
        own_port = port + (configs[path]["node"] - 1 if host in _LOOPBACK else 0)
        if port:
            check_read_ports([own_port], [parse_address(text, str(path)).port for text in taken])
        texts[path] = with_read_port(path, f"{host}:{own_port}" if port else "")
    for path, text in texts.items():
        write_secret(path, text)
    write_env(directory, newest_config(directory))


def _certify_postgresql(directory: Path, config: Table) -> None:
    """Any port leads to the primary, so its certificate must name all hosts."""
    hosts = _certified(config, *hosts_in(config).values())
    make_certificates(directory, ["postgresql"], hosts=hosts, renews=(directory / "postgresql.pem").exists())


def _certified(config: Table, *hosts: str) -> list[str]:
    return sorted({*hosts, *_LOOPBACK, config.get("dns_name", "")} - {""})


def hosts_in(config: Table) -> dict[int, str]:
    """Return the host of each node that a file names."""
    return {int(node): parse_address(text, "peers").host for node, text in config["peers"].items()}


def check_dns_name(name: str, hosts: Collection[str]) -> None:
    """Raise UsageError unless a cluster on some hosts can have a name."""
    if not re.fullmatch(_HOST, name, re.ASCII) or name.rpartition(".")[2].isdecimal() or name in _LOOPBACK:
        raise UsageError(f"--dns-name must be a name such as db.example.com, got {name!r}")
    if any(host in _LOOPBACK for host in hosts):
        raise UsageError("--dns-name needs --hosts, because nodes on one machine have different ports")
    if name.lower() in map(str.lower, hosts):
        raise UsageError(f"{name} is the name of one host; the cluster needs a name of its own")


def set_dns_name(directory: Path, name: str) -> None:
    """Give a cluster, new or running, a name for all its nodes. Raise UsageError before any change."""
    newest = newest_config(directory)
    check_dns_name(name, (hosts := hosts_in(newest)).values())
    if (former := newest.get("dns_name", name)) != name:
        raise UsageError(
            f"applications may use the name {former}; to give it up, delete `dns_name` from the files first"
        )
    newest["dns_name"] = name
    for node, host in hosts.items():
        make_certificates(directory, [f"node-{node}"], hosts=_certified(newest, host), renews=True)
    if "postgresql" in newest:
        _certify_postgresql(directory, newest)
    for path in sorted(directory.glob("node-*.toml")):
        if "dns_name" not in parse_toml(text := read_text(path), str(path)):
            write_secret(path, re.sub(r"(?m)^(?!#)", f'dns_name = "{name}"\n', text, count=1))


def _addresses_like(config: Table, listen: str) -> list[str]:
    """Return one kind of port of all nodes. On one machine, they are as far apart as the Redis ports."""
    distance = parse_address(listen, "listen").port - parse_address(config["listen"]["redis"], "listen.redis").port
    addresses = (parse_address(text, "redis") for text in config["redis"].values())
    return [f"{address.host}:{address.port + distance}" for address in addresses]


def _first_reachable(listen: str, addresses: list[str]) -> str:
    """A port on loopback can be reached only from its own machine."""
    address = parse_address(listen, "listen")
    return f"127.0.0.1:{address.port}" if address.host in _LOOPBACK else addresses[0]


def rewrite_for_restore(directory: Path, nodes: Sequence[str], now_s: float) -> str:
    """Make some nodes the founders in all files, so that removed nodes cannot start. Keep the old files as `.old`.

    The cluster gets a new name, so that it refuses the old nodes, and a repository of its own.

    Returns:
        The repository that has the backups of the old cluster; empty if the files name none.
    """
    try:
        configs = {path: parse_toml(read_text(path), str(path)) for path in sorted(directory.glob("node-*.toml"))}
        own = {str(config["node"]): config for config in configs.values()}
        tables = {table: {node: own[node][table][node] for node in nodes} for table in ("peers", "redis")}
    except (KeyError, TypeError) as cause:
        raise UsageError(f"{directory} needs a valid file for each of the nodes {', '.join(nodes)}") from cause
    old: str = own[nodes[0]].get("backups", {}).get("repository", "")
    name, new = f"quorate-{secrets.token_hex(3)}", successor_location(old, now_s)
    for path, config in configs.items():
        write_secret(path.with_suffix(".old"), read_text(path))
        config.pop("join", None)
        config["cluster"] = name
        if old and "backups" in config:
            config["backups"]["repository"] = new
        _write_config(path, config | tables)
    write_env(directory, own[nodes[0]] | tables)
    return old.replace("${dir}", str(directory))


def is_on_this_machine(directory: Path) -> bool:
    """Return whether the nodes of a directory have loopback addresses."""
    return all(parse_address(peer, "peers").host in _LOOPBACK for peer in newest_config(directory)["peers"].values())


def _check_hosts(hosts: Sequence[str]) -> None:
    for host in hosts:
        if not re.fullmatch(_HOST, host, re.ASCII) or host == "0.0.0.0":
            raise UsageError(f"expected the name or IPv4 address of a host, without a port, got {host!r}")
    remote = {host for host in hosts if host not in _LOOPBACK}
    if remote and len(remote) < len(hosts):
        raise UsageError(f"give each node its own host, or put all on 127.0.0.1; got {', '.join(sorted(hosts))}")


def _add_node(config: Table, node: int, host: str) -> Table:
    """Add a node to `peers` and `redis` of another node's configuration. Return its own, which shares these tables."""
    is_local = host in _LOOPBACK
    shift = node - config["node"] if is_local else 0
    ports = {kind: parse_address(text, kind).port + shift for kind, text in config["listen"].items() if text}
    config["peers"][str(node)] = f"{host}:{ports['peer']}"
    config["redis"][str(node)] = f"{host}:{ports['redis']}"
    # A port that was restricted to loopback or to the other node's address stays restricted.
    listen = dict(config["listen"])
    for kind, port in ports.items():
        bound = parse_address(listen[kind], kind).host
        listen[kind] = f"{bound if not is_local and bound in ('0.0.0.0', *_LOOPBACK) else host}:{port}"
    if table := config.get("postgresql"):
        own = {key: parse_address(table[key], f"postgresql.{key}") for key in _ADDRESS_KEYS if table.get(key)}
        moved = {key: f"{at.host if at.host == '0.0.0.0' else host}:{at.port + shift}" for key, at in own.items()}
        config = config | {"postgresql": table | moved}
    stem = f"${{dir}}/node-{node}"
    tls = config["tls"] | {"certificate": f"{stem}.pem", "key": f"{stem}.key"}
    return config | {"node": node, "data": stem if is_local else config["data"], "listen": listen, "tls": tls}


def _write_node(directory: Path, config: Table, host: str) -> None:
    name = f"node-{config['node']}"
    make_certificates(directory, [name], hosts=_certified(config, host))
    if host not in _LOOPBACK:
        write_secret(directory / f"{name}.compose.yaml", compose_text(config, host, S3_FILE))
    _write_config(directory / f"{name}.toml", config)


def _write_config(path: Path, config: Table) -> None:
    write_secret(path, "# See docs/reference/configuration.md.\n" + msgspec.toml.encode(config).decode())


def _percent_encoder(more: str = "") -> str:
    """Return a command that encodes its input for a URL. The directory may move, so the shell must do that."""
    return "sed " + shlex.quote("; ".join(f"s|[{sign}]|%{ord(sign):02X}|g" for sign in "% #&+:=?@[]" + more))


def write_env(directory: Path, config: Table) -> None:
    """Write the variables of the administrator, and the targets of Prometheus, for the nodes that a file names."""
    here = '"$quorate_dir"'
    stripped = "sed 's/^[[:space:]]*//; s/[[:space:]]*$//'"  # an editor may add spaces or a carriage return
    values = {
        "AT": shlex.quote(",".join(config["redis"].values())),
        "AUTHORITY": f"{here}/ca.pem",
        "PASSWORD": f'"$({stripped} {here}/password)"',
        "ADMIN_PASSWORD": f"@{here}/admin-password",
        "TRAIL_KEY": f'"$({stripped} {here}/trail-key)"',
    }
    if (directory / "backup-key").exists():
        values["BACKUP_KEY"] = f"{here}/backup-key"
    if repository := config.get("backups", {}).get("repository"):
        values["BACKUPS"] = here.join(part and shlex.quote(part) for part in repository.split("${dir}"))
    if http := config["listen"].get("http"):
        targets = _addresses_like(config, http)
        values["HTTP"] = f"https://{_first_reachable(http, targets)}"
        write_secret(directory / "prometheus-targets.json", json.dumps([{"targets": targets}]) + "\n")
    if "postgresql" in config and (directory / "postgresql-password").exists():
        password = f'"$({stripped} {here}/postgresql-password | {_percent_encoder("/")})"'
        folder = f'"$(printf "%s\\n" {here} | {_percent_encoder()})"'
        for name, key in (("POSTGRESQL_URL", "listen"), ("POSTGRESQL_READ_URL", "read_listen")):
            if listen := config["postgresql"].get(key):
                place = f"@{hosts_of_url(_addresses_like(config, listen))}/app?sslmode=verify-full&sslrootcert="
                values[name] = f"postgresql://app:{password}{shlex.quote(place)}{folder}/ca.pem"
    exports = "".join(f"export QUORATE_{name}={value}\n" for name, value in values.items())
    of_s3 = _READ_S3_FILE if repository and "://" in repository else ""
    write_secret(directory / "env", _FIND_DIRECTORY % shlex.quote(str(directory.absolute() / "env")) + exports + of_s3)
