"""Gives the nodes of `quorate up` a real PostgreSQL."""

import json
import re
import secrets
from collections.abc import Collection, Iterable
from pathlib import Path
from typing import Final
from urllib.parse import quote

import msgspec

from quorate.base.env import parse_address
from quorate.base.runtime import write_secret
from quorate.base.system.operating_system import is_port_taken
from quorate.kernel.errors import ConfigError, UsageError
from quorate.node.process.config_file import load_config, read_text
from quorate.node.process.local_configs import rewrite_config, unused_port
from quorate.node.server import Config
from quorate.postgresql.programs import Programs, installed_directories
from quorate.postgresql.scram import stored_password
from quorate.postgresql.versions import require_runnable

NO_POSTGRESQL: Final = "--postgresql-read-port needs a real PostgreSQL; add --run-postgresql"
_PASSWORD_FILE: Final = "postgresql-password"
_HOST: Final = "127.0.0.1"
_USUAL_PORT: Final = 5432


def require_postgresql(directory: Path, first_port: int | None) -> None:
    """Raise UsageError if a cluster in a directory could not run PostgreSQL."""
    if first_port is not None and not 0 < first_port < 65_527:
        raise UsageError(f"with --run-postgresql, --postgresql-port must be from 1 to 65526, got {first_port}")
    require_runnable("", directory)


def add_postgresql(paths: list[Path], first_port: int | None, *, is_new: bool) -> None:
    """Add [postgresql] to the files of a stopped cluster, or move its ports. Raise ConfigError before any change.

    The usual port is only for a new cluster. In any other, a program may expect the embedded tables there.
    """
    configs, directory = [load_config(path) for path in paths], paths[0].parent
    ports = [first_port + place for place in range(len(paths))] if first_port else []
    for config in configs:
        if config.listen.postgresql.rpartition(":")[2] in map(str, ports):
            raise ConfigError(
                f"{config.listen.postgresql} serves the embedded tables of node {config.node}, and programs may rely "
                "on that. Give PostgreSQL other ports with --postgresql-port, or leave that option out"
            )
    if not all(config.postgresql.listen for config in configs):
        require_postgresql(directory, first_port)
    has_usual_ports = is_new and configs[0].listen.redis.endswith(":6380")
    for place, (path, config) in enumerate(zip(paths, configs, strict=True)):
        text, former = read_text(path), config.postgresql.listen
        if not former:
            may_be_usual = has_usual_ports and not is_port_taken(_HOST, _USUAL_PORT + place)
            port = ports[place] if ports else _USUAL_PORT + place if may_be_usual else unused_port(configs)
            text += _table(port, unused_port(configs), directory)
        elif ports:
            text = text.replace(f'listen = "{former}"', f'listen = "{former.rpartition(":")[0]}:{ports[place]}"')
        rewrite_config(path, text, f"{path} with PostgreSQL")


def place_read_ports(paths: list[Path], first_port: int) -> None:
    """Write the read ports into the files of a stopped cluster, or with 0 remove them. Raise before any change."""
    configs = [load_config(path) for path in paths]
    if first_port and not all(config.postgresql.listen for config in configs):
        raise UsageError(NO_POSTGRESQL)
    if first_port:
        taken = [parse_address(text, "listen").port for config in configs for text in _other_addresses(config) if text]
        check_read_ports(range(first_port, first_port + len(paths)), taken)
    texts = {}
    for place, (path, config) in enumerate(zip(paths, configs, strict=True)):
        host = config.postgresql.listen.rpartition(":")[0]
        texts[path] = with_read_port(path, f"{host}:{first_port + place}" if first_port else "")
    for path, text in texts.items():
        rewrite_config(path, text, f"{path} with the read port")


def check_read_ports(ports: Iterable[int], taken: Collection[int]) -> None:
    """Raise UsageError if the cluster needs one of some ports for another purpose."""
    for port in ports:
        if port in taken:
            raise UsageError(
                f"a read port would be {port}, which the cluster uses already; give another --postgresql-read-port, "
                "such as 5442. Nodes on one machine use consecutive ports"
            )


def _other_addresses(config: Config) -> tuple[str, ...]:
    return *msgspec.structs.astuple(config.listen), config.postgresql.listen, config.postgresql.server


def with_read_port(path: Path, address: str) -> str:
    """Return the text of a node's file with another `postgresql.read_listen`; with "", without that key."""
    before, header, table = read_text(path).partition("[postgresql]\n")
    if address and not header:
        raise UsageError(f"{path} has no line [postgresql]; set postgresql.read_listen by hand")
    line = f'read_listen = "{address}"\n' if address else ""
    return before + header + line + re.sub(r"(?m)^ *read_listen *=.*\n?", "", table, count=1)


def add_restored_postgresql(paths: list[Path], programs: Programs) -> None:
    """Add [postgresql] to the new files of a restored cluster. Its roles have their passwords already."""
    configs = [load_config(path) for path in paths]
    has_usual_ports = configs[0].listen.redis.endswith(":6380")
    folder = (
        "" if programs.directory in installed_directories() else f"programs = {json.dumps(str(programs.directory))}\n"
    )
    for place, path in enumerate(paths):
        may_be_usual = has_usual_ports and not is_port_taken(_HOST, _USUAL_PORT + place)
        port = _USUAL_PORT + place if may_be_usual else unused_port(configs)
        table = f'\n[postgresql]\nlisten = "{_HOST}:{port}"\nserver = "{_HOST}:{unused_port(configs)}"\n{folder}'
        rewrite_config(path, read_text(path) + table, f"{path} with PostgreSQL")


def _table(port: int, server_port: int, directory: Path) -> str:
    file = directory / _PASSWORD_FILE
    if not file.exists():
        write_secret(file, secrets.token_hex(16))
    return f"""
[postgresql]
listen = "{_HOST}:{port}"
server = "{_HOST}:{server_port}"
app_password = "{stored_password(read_text(file).strip())}"
"""


def postgresql_url(configs: list[Config], directory: Path, *, is_for_reports: bool = False) -> str:
    """Return the URL of the first database. It has the password, because the ports are only on this machine."""
    file = directory / _PASSWORD_FILE
    password = f":{quote(read_text(file).strip(), safe='')}" if file.exists() else ""
    tables = [config.postgresql for config in configs]
    addresses = ",".join(filter(None, (table.read_listen if is_for_reports else table.listen for table in tables)))
    return f"postgresql://app{password}@{addresses}/app"
