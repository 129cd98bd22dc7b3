"""Runs `host.sh` on a host through the system's ssh, so the user's keys, agent and configuration apply."""

import hashlib
import io
import json
import shlex
import subprocess
import tarfile
from collections import defaultdict
from collections.abc import Callable, Collection, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from dataclasses import dataclass, field
from pathlib import Path
from tempfile import TemporaryFile
from typing import IO, Final

import msgspec

from quorate.cli.deploy.nodes import Wanted
from quorate.cli.output import echo
from quorate.kernel.errors import QuorateError, Refused, Unreachable, UsageError

_SSH_OPTIONS: Final = ("-T", "-o", "ConnectTimeout=20", "-o", "ServerAliveInterval=15")
_SSH_FAILED: Final = 255
_SHOWN_LINE_COUNT: Final = 12
# A line among the checksums that a host keeps: the directory that has installed them has recorded them too.
_RECORDED: Final = "recorded 1"
# The files arrive as an archive on standard input, so no secret is in a command line.
_UNPACK: Final = """folder=$(mktemp -d) || exit; trap 'rm -rf "$folder"' EXIT
tar -xf - -C "$folder" && sh "$folder/host.sh" "$1" </dev/null"""
_AS_ROOT: Final = """if [ "$(id -u)" = 0 ]; then exec sh -c "$@"; fi
sudo -n true 2>/dev/null || { echo "$(id -un) is not root, and cannot use sudo without a password" >&2; exit 1; }
exec sudo -n sh -c "$@" """


@dataclass(frozen=True)
class Found:
    """What `examine` of `host.sh` reports. Each name may have several values."""

    values: Mapping[str, list[str]] = field(default_factory=dict)

    @classmethod
    def parse(cls, text: str) -> "Found":
        """Read its lines."""
        values = defaultdict(list)
        for line in text.splitlines():
            name, _, value = line.partition(" ")
            values[name].append(value.strip())
        return cls(dict(values))

    def all(self, name: str) -> list[str]:
        """Return the values of a name."""
        return self.values.get(name, [])

    def text(self, name: str) -> str:
        """Return the first value; empty if there is none."""
        return next(iter(self.all(name)), "")

    def has(self, what: str) -> bool:
        """Return whether the host has something, such as "systemd"."""
        return what in self.all("has")

    def versions(self, name: str) -> set[int]:
        """Return the major versions of PostgreSQL under a name."""
        return {int(text) for text in self.all(name) if text.isdecimal()}

    def owner_of_data(self) -> tuple[str, int] | None:
        """Return the cluster and the node that the data directory names."""
        with suppress(ValueError, KeyError, TypeError):
            identity = json.loads(self.text("identity"))
            return identity["cluster"], identity["node"]
        return None

    def has_path(self, path: str) -> bool:
        """Return whether one of the wanted files exists, with any content."""
        return any(line.endswith(f"  {path}") for line in self.all("file"))

    def has_file(self, path: str, content: bytes) -> bool:
        """Return whether it has this content."""
        return checksum_line(path, content) in self.all("file")

    def has_own_version(self, path: str, known: Collection[str]) -> bool:
        """Return whether it exists with a content that no deployment has installed, or that is not `known`."""
        ours = {*self.all("deployed")}
        if _RECORDED in ours:
            ours.intersection_update(known)
        return any(line.endswith(f"  {path}") and line not in ours for line in self.all("file"))


def checksum_line(path: str, content: bytes) -> str:
    """Return what sha256sum prints for a file."""
    return f"{hashlib.sha256(content).hexdigest()}  {path}"


class Job(msgspec.Struct, frozen=True, kw_only=True):
    """What the tasks of `on_host.py` need to know of a restore."""

    source: str
    before: str | None
    skipped_count: int
    nodes: list[int]
    postgresql_nodes: list[int]
    # The node whose host reads the repository, and the one to which that host is sending.
    fetcher: int
    receiver: int = 0
    # The arguments of the operator's command.
    command: list[str]


def together(works: Sequence[Callable[[], None]]) -> None:
    """Do all at the same time. After a failure the others go on, and all errors are raised together."""

    def attempt(work: Callable[[], None]) -> str:
        try:
            work()
        except QuorateError as cause:
            return str(cause)
        return ""

    with ThreadPoolExecutor(len(works) or 1) as pool:
        if errors := [error for error in pool.map(attempt, works) if error]:
            raise Refused("\n".join(errors))


class Host:
    """The host of one node.

    Args:
        ssh: the program and its first arguments.
    """

    def __init__(self, wanted: Wanted, ssh: Sequence[str]) -> None:
        self.wanted, self._ssh = wanted, ssh

    def examine(self, hosts: Sequence[str], postgresql: str) -> Found:
        """Return its state. `postgresql` is the version that it needs, "any", or empty."""
        paths = " ".join(self.wanted.files)
        return Found.parse(self._run("examine", {"hosts": " ".join(hosts), "postgresql": postgresql, "paths": paths}))

    def prepare(self, packages: Sequence[str], paths: Sequence[str], installer: Mapping[str, bytes]) -> None:
        """Install some packages, some of its files, and the program if it is given."""
        files = {f"files{path}": self.wanted.files[path] for path in paths}
        checksums = "\n".join([*(checksum_line(*file) for file in self.wanted.files.items()), _RECORDED])
        inputs = {"packages": " ".join(packages), "changed": " ".join(paths), "checksums": checksums}
        self._run("prepare", inputs, {**files, **installer})

    def ask(self, task: str, job: Job | None = None) -> Found:
        """Return what a task of `on_host.py` reports. The host must be prepared."""
        return Found.parse(self._run("as_node", {"task": task}, {"job": msgspec.json.encode(job)}))

    def work(self, task: str, job: Job) -> None:
        """Run a long task of `on_host.py`, and show its progress."""
        self._run("as_node", {"task": task}, {"job": msgspec.json.encode(job)}, shows_lines=True)

    def disable(self) -> None:
        """Keep the node from starting by itself."""
        self._run("disable", {})

    def start(self) -> None:
        """Start or restart the node, and return when its ports are open."""
        self._run("start", {"run_id": self.wanted.run_id})

    def _run(
        self,
        action: str,
        inputs: dict[str, str],
        files: Mapping[str, bytes] | None = None,
        *,
        shows_lines: bool = False,
    ) -> str:
        wanted = self.wanted
        inputs |= {"node": str(wanted.node), "program": wanted.program, "extras": wanted.extras}
        inputs |= {"data": wanted.config.data, "mount": wanted.config.storage.mount, "backups": wanted.backup_directory}
        inputs["tests"] = wanted.config.backups.test_directory
        variables = "".join(f"{name}={shlex.quote(value)}\n" for name, value in inputs.items())
        script = Path(__file__).with_name("host.sh").read_bytes()
        archive = _archive_of({"host.sh": script, "variables": variables.encode(), **(files or {})})
        remote = shlex.join(["sh", "-c", _AS_ROOT, "sh", _UNPACK, "sh", action])
        with TemporaryFile() as errors:
            status, printed = self._log_in(remote, archive, errors, shows_lines=shows_lines)
            errors.seek(0)
            lines = (errors.read().decode(errors="replace") or printed).strip().splitlines()[-_SHOWN_LINE_COUNT:]
        if status == _SSH_FAILED:
            raise Unreachable(f"{wanted.host}: {' '.join(lines)} (`ssh HOST` must work; --ssh gives it options)")
        if status:
            raise Refused(f"{wanted.host}: " + "\n  ".join(lines))
        return printed

    def _log_in(self, remote: str, archive: bytes, errors: IO[bytes], *, shows_lines: bool) -> tuple[int, str]:
        """Return the exit status, and the standard output."""
        command, lines = [*self._ssh, *_SSH_OPTIONS, "--", self.wanted.host, remote], []
        try:
            process = subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, stderr=errors)
        except FileNotFoundError:
            raise UsageError(f"{self._ssh[0]} is not on the PATH; install the package openssh-client") from None
        with process:
            assert process.stdin is not None, "it is a pipe"
            assert process.stdout is not None, "it is a pipe"
            with suppress(BrokenPipeError), process.stdin:  # the status tells why
                process.stdin.write(archive)
            for line in filter(None, (data.decode(errors="replace").rstrip() for data in process.stdout)):
                lines.append(line)
                if shows_lines:
                    echo(f"{self.wanted.host}: {line}")
        return process.returncode, "\n".join(lines)


def _archive_of(files: Mapping[str, bytes]) -> bytes:
    buffer = io.BytesIO()
    with tarfile.open(fileobj=buffer, mode="w") as archive:
        for name, content in files.items():
            entry = tarfile.TarInfo(name)
            entry.size = len(content)
            archive.addfile(entry, io.BytesIO(content))
    return buffer.getvalue()
