"""The files of a cluster on this machine. They name no directory, so that theirs can be copied or renamed."""

import re
import secrets
from collections.abc import Iterable
from contextlib import suppress
from pathlib import Path
from typing import Final

import msgspec

from quorate.base.env import Address, parse_address
from quorate.base.runtime import free_address, is_directory_in_use, read_identity, write_secret
from quorate.base.system.operating_system import is_port_taken
from quorate.kernel.errors import ConfigError, ForeignData
from quorate.node.process.config_file import checked_config, load_config, read_text
from quorate.node.process.config_paths import LOCAL_HEADER
from quorate.node.server import Config, naming_lines, parse_toml

HTTP_PASSWORD_FILE: Final = "http-password"
ADMIN_PASSWORD_FILE: Final = "admin-password"
"""File in the directory of a local cluster, from which the command line reads the password."""
UNFINISHED_RESTORE: Final = "unfinished restore"
"""The cluster in the identity file of a directory until its restore is complete, so that no node starts from it."""

_GENERATED_KEYS: Final = (
    *("node", "cluster", "data", "admin_password", "http_password", "drills"),
    *("listen", "peers", "redis"),
)


def write_local_configs(
    node_count: int, directory: Path, first_port: int, *, tables: str = "", etcd_port: int = 0
) -> list[Path]:
    """Write one TOML file per node of a local cluster, unless they exist. Return their paths.

    Args:
        node_count: Number of nodes.
        directory: Directory for the files and the nodes' data.
        first_port: Redis port of the first node.
        tables: More TOML for each file, such as [keyspaces.NAME].
        etcd_port: etcd port of the first node; 0: the nodes have no such port.
    """
    paths = [directory / f"node-{node}.toml" for node in range(1, node_count + 1)]
    existing = [path for path in paths if path.exists()]
    if existing:
        if len(existing) != node_count or (directory / f"node-{node_count + 1}.toml").exists():
            size = len(list(directory.glob("node-[1-9].toml")))
            raise ConfigError(f"{directory} contains a cluster of another size: use --nodes {size}, or another --dir")
        if any(tables.strip() not in read_text(path) for path in paths):
            raise ConfigError(f"{directory} already contains a cluster: declare keyspaces in its node-*.toml files")
        if etcd_port and not load_config(paths[0]).listen.etcd:
            raise ConfigError(f"{directory} already contains a cluster: set listen.etcd in its node-*.toml files")
        return paths
    directory.mkdir(parents=True, exist_ok=True)
    peers = [free_address() for _ in paths]
    redis = [f"127.0.0.1:{first_port + place}" for place in range(node_count)]
    password = _stored_password(directory / ADMIN_PASSWORD_FILE)
    for node, path in enumerate(paths, 1):
        etcd = f'etcd = "127.0.0.1:{etcd_port + node - 1}"\n' if etcd_port else ""
        # `tables` comes before the first table, so that its keys outside of tables keep their meaning.
        write_secret(
            path,
            f"""{LOCAL_HEADER}
# Every key is explained in docs/reference/configuration.md.
node = {node}
cluster = "local"
data = "${{dir}}/node-{node}"
admin_password = {password}
http_password = {_stored_password(directory / HTTP_PASSWORD_FILE)}
drills = true
{tables}
[listen]
peer = "{peers[node - 1]}"
redis = "{redis[node - 1]}"
http = "{free_address()}"
dns = "{free_address()}"
{etcd}
[peers]
{_lines(peers)}

[redis]
{_lines(redis)}
""",
        )
    return paths


def _lines(addresses: Iterable[Address | str]) -> str:
    """Return the addresses of nodes 1, 2 … as lines of a TOML table."""
    return "\n".join(f'{node} = "{address}"' for node, address in enumerate(addresses, 1))


def _stored_password(path: Path) -> str:
    """Return the password in a file as a TOML string. Create both if the file is missing."""
    if not path.exists():
        write_secret(path, secrets.token_hex(16))
    if not (password := read_text(path).strip()):
        raise ConfigError(f"{path} is empty; write a password into it, or delete it")
    return msgspec.json.encode(password).decode()


def is_being_restored(data: Path) -> bool:
    """Return whether a restore to a data directory is running, or was interrupted."""
    with suppress(ForeignData, OSError):
        return (identity := read_identity(data)) is not None and identity["cluster"] == UNFINISHED_RESTORE
    return False


def _require_no_unfinished_restore(directory: Path) -> None:
    """The files of a new cluster would keep the restore from continuing."""
    if any(map(is_being_restored, directory.glob("node-[1-9]"))):
        raise ConfigError(
            f"{directory} has an unfinished restore; repeat `quorate backup restore`, or delete the directory"
        )


def prepare_local_configs(
    node_count: int, directory: Path, first_port: int, keyspaces: Path | None, etcd_port: int
) -> list[Path]:
    """Like `write_local_configs`, with the tables of a user's file. After an error, no new file remains.

    Raises:
        ConfigError: It names that file and its line, if the mistake is there.
    """
    _require_no_unfinished_restore(directory)
    tables, name = (read_text(keyspaces), str(keyspaces)) if keyspaces else ("", "quorate up")
    is_new = not (directory / "node-1.toml").exists()
    passwords = [directory / file for file in (ADMIN_PASSWORD_FILE, HTTP_PASSWORD_FILE)]
    new_passwords = [path for path in passwords if not path.exists()]
    is_created = not directory.exists()
    with naming_lines(tables, name):
        for key in parse_toml(tables, name):
            if key in _GENERATED_KEYS:
                raise ConfigError(f"{name}: {key}: `quorate up` sets this itself; remove it, or use `quorate serve`")
        paths = write_local_configs(node_count, directory, first_port, tables=f"\n{tables}\n", etcd_port=etcd_port)
        try:
            for path in paths if is_new else ():
                checked_config(read_text(path), path, name)
        except ConfigError:
            # Otherwise the next attempt would treat them as an existing cluster.
            for path in (*paths, *new_passwords):
                path.unlink()
            raise
    if is_created:
        write_secret(directory / ".gitignore", "*\n")
    return paths


def require_stopped(configs: list[Config]) -> None:
    """Raise ConfigError if a node of a cluster is running."""
    for config in configs:
        if is_directory_in_use(Path(config.data)):
            raise ConfigError(f"{config.data} is in use by another process; stop that process first")


def pin_data(paths: list[Path], configs: list[Config]) -> None:
    """Rewrite `data` in moved files of an earlier release. After a rollback, that release would open the original."""
    for path, config in zip(paths, configs, strict=True):
        text, own = read_text(path), path.with_suffix("")
        written = str(parse_toml(text, str(path))["data"])
        if "${" not in written and Path(written).resolve() != own.resolve() == Path(config.data).resolve():
            text = re.sub(r"(?m)^data *=.*", f'data = "${{dir}}/{own.name}"', text, count=1)
            checked_config(text, path, f"{path} with the new data directory")
            write_secret(path.with_suffix(".new"), text)
            path.with_suffix(".new").replace(path)


def require_free_ports(configs: list[Config], directory: Path) -> None:
    """Raise ConfigError if a port is taken. Otherwise the original of a copy would answer in place of the copy."""
    for config in configs:
        listening = [
            (kind, getattr(config.listen, kind)) for kind in ("redis", "peer", "http", "dns", "etcd", "postgresql")
        ]
        listening += zip(("postgresql", "server", "postgresql-read"), config.postgresql.addresses, strict=True)
        for kind, text in listening:
            if text and is_port_taken(*parse_address(text, kind)):
                option = f"--{kind}-port" if kind in ("etcd", "postgresql", "postgresql-read") else "--port"
                raise ConfigError(
                    f"{text}, the {kind} address of node {config.node} in {directory}, is in use, and no node was "
                    f"started. Stop the other cluster or program, or move this cluster with another {option}"
                )


def move_ports(paths: list[Path], configs: list[Config], first_port: int | None, etcd_port: int) -> None:
    """Rewrite the files of a stopped cluster for other ports, if these differ. Raise ConfigError before any change.

    With the Redis ports, all but the etcd ports change too, so that a copy never connects to its original.
    """
    ports: dict[str, int] = {}
    first = configs[0].listen
    for place, config in enumerate(configs):
        listen = config.listen
        if first_port is not None and not first.redis.endswith(f":{first_port}"):
            others = (listen.peer, listen.http, listen.dns, listen.postgresql, *config.postgresql.addresses)
            ports |= {text: free_address().port for text in others} | {listen.redis: first_port + place}
        if etcd_port and not first.etcd.endswith(f":{etcd_port}"):
            ports[listen.etcd] = etcd_port + place
    # By number, because a node may listen on 0.0.0.0 while the others name it as 127.0.0.1.
    moves = {text.rpartition(":")[2]: port for text, port in ports.items() if text}
    if not moves:
        return
    texts = {path: _with_ports(path, config, moves, len(paths)) for path, config in zip(paths, configs, strict=True)}
    for path, text in texts.items():
        write_secret(path.with_suffix(".new"), text)
    for path in paths:
        path.with_suffix(".new").replace(path)


def place_postgresql_ports(paths: list[Path], first_port: int | None, *, is_new: bool) -> None:
    """Write the PostgreSQL ports into the files of a stopped cluster, or with 0 remove them.

    Unless a port is given, one that is taken is replaced, because many machines run a PostgreSQL. An existing cluster
    then gets no new key, which its earlier release could not read after a rollback.
    """
    configs = [load_config(path) for path in paths]
    has_usual_ports = configs[0].listen.redis.endswith(":6380")
    for place, (path, config) in enumerate(zip(paths, configs, strict=True)):
        address = config.listen.postgresql
        host = address.rpartition(":")[0] or "127.0.0.1"
        if first_port is not None:
            address = f"{host}:{first_port + place}" if first_port else ""
        elif is_new:
            address = f"{host}:{5432 + place}" if has_usual_ports else str(free_address())
        if first_port is None and address and is_port_taken(*parse_address(address, "postgresql")):
            address = f"{host}:{unused_port(configs)}"
        if address != config.listen.postgresql:
            _write_postgresql_address(path, address)


def unused_port(configs: list[Config]) -> int:
    """Return a free port that the files of a cluster do not name. While it is stopped, all its ports look free."""
    named = {text.rpartition(":")[2] for config in configs for text in _addresses(config)}
    while str(port := free_address().port) in named:
        pass
    return port


def rewrite_config(path: Path, text: str, name: str) -> None:
    """Replace the file of a node atomically. Raise ConfigError, which begins with `name`, if the text is not valid."""
    checked_config(text, path, name)
    write_secret(path.with_suffix(".new"), text)
    path.with_suffix(".new").replace(path)


def _write_postgresql_address(path: Path, address: str) -> None:
    before, header, rest = read_text(path).partition("[listen]\n")
    line = f'postgresql = "{address}"\n' if address else ""
    text = before + header + line + re.sub(r"""(?m)^postgresql *= *["'][\w.:\[\]-]*+["'].*+\n""", "", rest, count=1)
    rewrite_config(path, text, f"{path} with the PostgreSQL port")


def _with_ports(path: Path, config: Config, moves: dict[str, int], node_count: int) -> str:
    def move(match: re.Match[str]) -> str:
        is_address = match[2] + match[3] in _addresses(config)
        return f"{match[1]}{match[2]}{moves.get(match[3], match[3])}{match[1]}" if is_address else match[0]

    text = re.sub(r"""(["'])([\w.-]{1,255}:)(\d{1,5})\1""", move, read_text(path))
    wanted = [moves.get(port, port) for port in _port_texts(config)]
    found = _port_texts(checked_config(text, path, f"{path} with the new ports"))
    if config.join or len(config.peers) != node_count or found != list(map(str, wanted)):
        raise ConfigError(f"{path} has other members or addresses than `quorate up` wrote; change its ports by hand")
    return text


def _addresses(config: Config) -> list[str]:
    return [
        *msgspec.structs.astuple(config.listen),
        *config.postgresql.addresses,
        *config.peers.values(),
        *config.redis.values(),
    ]


def _port_texts(config: Config) -> list[str]:
    return [text.rpartition(":")[2] for text in _addresses(config)]
