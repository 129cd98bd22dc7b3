"""What each host should have, according to a directory of `quorate init`."""

import hashlib
import re
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path, PurePosixPath
from typing import Any, Final

from quorate.base.env import parse_address
from quorate.base.runtime import shared_files
from quorate.kernel.errors import UsageError
from quorate.node.process.config_file import load_config, read_text
from quorate.node.process.lineage import first_location
from quorate.node.process.provisioning import S3_FILE, newest_config
from quorate.node.server import Config, parse_toml, require_protection
from quorate.version import __version__

CONFIG_DIRECTORY: Final = "/etc/quorate"
_UNITS: Final = "/etc/systemd/system"
_USUAL_DATA: Final = "/var/lib/quorate"
_OF_THE_ADMINISTRATOR: Final = ("ca.key", "admin-password", "env")
# A running node notices new versions of these by itself.
_WATCHED: Final = (".pem", ".key", "/backup-key")
_NEEDRESTART: Final = "/etc/needrestart/conf.d/quorate.conf"
_NO_AUTOMATIC_RESTART: Final = b"""# After an update of a library, all nodes could restart at once.
$nrconf{override_rc}{qr(^quorate-node)} = 0;
"""


@dataclass(frozen=True)
class Wanted:
    """One node on its host."""

    node: int
    host: str
    config: Config
    # The folder of its virtual environment, whose name differs for each build.
    program: str
    extras: str
    # By their paths on the host.
    files: dict[str, bytes]

    @property
    def ports(self) -> list[int]:
        """The TCP ports on which it listens."""
        listen = self.config.listen
        addresses = (listen.peer, listen.redis, listen.http, listen.etcd, listen.postgresql)
        return [parse_address(text, "listen").port for text in (*addresses, *self.config.postgresql.addresses) if text]

    @property
    def backup_directory(self) -> str:
        """The repository if it is a directory; otherwise empty."""
        return _directory_of(self.config.backups.repository)

    @property
    def run_id(self) -> str:
        """It changes when the node must be restarted."""
        digest = hashlib.sha256(self.program.encode())
        for path, content in sorted(self.files.items()):
            if not path.endswith(_WATCHED):
                digest.update(hashlib.sha256(content).digest())
        return digest.hexdigest()[:16]


def read_nodes(directory: Path, *, build: bytes) -> list[Wanted]:
    """Return the present nodes. `build` identifies the wheel. Raise UsageError or ConfigError."""
    nodes = []
    for node, peer in newest_config(directory)["peers"].items():
        host = parse_address(peer, "peers").host
        if host in ("127.0.0.1", "localhost"):
            raise UsageError(f"the nodes of {directory} are on this machine; start each with `quorate serve`")
        path = directory / f"node-{node}.toml"
        config = load_config(path)
        require_protection(config, name=str(path))
        if config.backups.wanted and not config.backups.repository:
            raise UsageError(f"{path} has no backups; under [backups], set `repository`, or declare `wanted = false`")
        for what, place in _places_of(config).items():
            if place and (
                Path(place).is_relative_to(directory.resolve()) or not re.fullmatch(r"(/[\w.@+-]+)+/?", place)
            ):
                raise UsageError(f"{path}: {what} must be an absolute path on the host, without spaces, got {place!r}")
        extras = ",".join(_extras_of(config))
        program = f"/opt/quorate-{__version__}-{hashlib.sha256(build + extras.encode()).hexdigest()[:12]}"
        nodes.append(Wanted(int(node), host, config, program, extras, _own_files(path) | _unit_files(config)))
    return nodes


def _places_of(config: Config) -> dict[str, str]:
    """Return the directories to which a node writes, by their keys; an unused one is empty."""
    backups = config.backups
    return {
        "data": config.data,
        "backups.repository": _directory_of(backups.repository),
        "backups.test_directory": backups.test_directory,
    }


def _directory_of(repository: str) -> str:
    return "" if "://" in repository else first_location(repository)


def _extras_of(config: Config) -> Iterator[str]:
    yield from ("tls", "s3")
    if config.listen.etcd:
        yield "etcd"
    if config.audit or "bft" in config.design.name:
        yield "bft"
    if config.tracing.endpoint:
        yield "tracing"


def _own_files(path: Path) -> dict[str, bytes]:
    """Return the node's file, and only those files beside it that it names."""
    directory, texts = path.parent, "\n".join(_texts_in(parse_toml(read_text(path), str(path))))
    named = re.findall(r"(?m)^\$\{dir\}/(.+)$", texts) + re.findall(r"\$\{file:([^/}][^}]{0,1023})\}", texts)
    names = [path.name, *named, *([S3_FILE] if (directory / S3_FILE).exists() else [])]
    for name in names:
        if name in _OF_THE_ADMINISTRATOR:
            raise UsageError(f"{path} names {name}, which must stay with the administrator")
        if not re.fullmatch(r"[\w@+-][\w.@+-]*", name) or not (directory / name).is_file():
            raise UsageError(f"{path} names {name}, which is not a file in {directory}")
    return {f"{CONFIG_DIRECTORY}/{name}": _content_of(directory / name) for name in names}


def _content_of(path: Path) -> bytes:
    """A shell reads the variables, and would take a carriage return for a part of a key."""
    return re.sub(rb"\r\n?", b"\n", path.read_bytes()) if path.name == S3_FILE else path.read_bytes()


def _texts_in(value: Any) -> Iterator[str]:
    if isinstance(value, str):
        yield value
    elif isinstance(value, dict | list):
        for inner in value.values() if isinstance(value, dict) else value:
            yield from _texts_in(inner)


def _unit_files(config: Config) -> dict[str, bytes]:
    units = shared_files() / "deploy" / "systemd"
    files = {f"{_UNITS}/{path.relative_to(units)}": path.read_bytes() for path in units.rglob("*") if path.is_file()}
    places = _places_of(config).values()
    paths = " ".join(place for place in places if place and not PurePosixPath(place).is_relative_to(_USUAL_DATA))
    text = "# Written by `quorate deploy`.\n"
    if paths:
        text += f"[Unit]\nRequiresMountsFor={paths}\n\n[Service]\nReadWritePaths={paths}\n"
    return files | {f"{_UNITS}/quorate-node@.service.d/paths.conf": text.encode(), _NEEDRESTART: _NO_AUTOMATIC_RESTART}
