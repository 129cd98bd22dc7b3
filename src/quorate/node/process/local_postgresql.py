"""Gives the nodes of `quorate up` a real PostgreSQL."""

import json
import secrets
from pathlib import Path
from typing import Final

from quorate.base.runtime import write_secret
from quorate.kernel.errors import ConfigError, UsageError
from quorate.node.process.config_file import load_config, read_text
from quorate.node.process.local_configs import rewrite_config, unused_port
from quorate.node.server import Config
from quorate.operating_system import is_port_taken
from quorate.postgresql.programs import Programs, installed_directories
from quorate.postgresql.scram import stored_password
from quorate.postgresql.versions import require_runnable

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


def postgresql_url(configs: list[Config], directory: Path) -> str:
    """Return the URL of the first database. It has the password, because the ports are only on this machine."""
    file = directory / _PASSWORD_FILE
    password = f":{read_text(file).strip()}" if file.exists() else ""
    addresses = ",".join(config.postgresql.listen for config in configs if config.postgresql.listen)
    return f"postgresql://app{password}@{addresses}/app"
