"""Compares what the hosts have with what they should have. It does no I/O."""

from collections.abc import Collection, Iterator, Sequence
from enum import Enum
from typing import Final, NamedTuple

from quorate.cli.deploy.hosts import Found
from quorate.cli.deploy.nodes import CONFIG_DIRECTORY, Wanted
from quorate.node.process.local_configs import UNFINISHED_RESTORE
from quorate.postgresql.versions import SUPPORTED_VERSIONS
from quorate.version import __version__

_PYTHON_MIN: Final = (3, 14)
_FREE_BYTES_MIN: Final = 2 << 30
_MORE_VERSIONS: Final = "add PostgreSQL's own repository (apt.postgresql.org) for other versions"


class Action(Enum):
    """What happens to the node after the installation."""

    START = "start node"
    RESTART = "restart node"
    NONE = ""


class Changes(NamedTuple):
    """Those of one host."""

    packages: list[str]
    creates_user: bool
    installs_program: bool
    new_paths: list[str]
    replaced_paths: list[str]
    action: Action

    def lines(self, wanted: Wanted) -> list[str]:
        """Return them in words."""
        lines = []
        if self.packages:
            lines.append(f"install the packages {', '.join(self.packages)}")
        if any(package.startswith("postgresql") for package in self.packages):
            lines.append("keep apt from creating a PostgreSQL server of its own")
        if self.creates_user:
            lines.append("create the user quorate")
        if self.installs_program:
            lines.append(f"install Quorate {__version__} in {wanted.program}")
        if self.new_paths:
            lines.append(f"add {_by_folder(self.new_paths)}")
        if self.replaced_paths:
            lines.append(f"replace {_by_folder(self.replaced_paths)}; the former files go to /etc/quorate/replaced")
        if self.action is not Action.NONE:
            lines.append(f"{self.action.value} {wanted.node}, with its data in {wanted.config.data}")
        return lines


def _by_folder(paths: list[str]) -> str:
    names: dict[str, list[str]] = {}
    for path in paths:
        _root, top, folder, name = path.split("/", 3)
        names.setdefault(f"/{top}/{folder}", []).append(name.rpartition("/")[2])
    return "; ".join(f"{', '.join(files)} in {folder}" for folder, files in names.items())


def postgresql_versions(hosts: Sequence[Found], given: int | None) -> set[int]:
    """Return the major versions that each host needs: those of the data, and the given one. Empty if none fits."""
    needed = {version for found in hosts for version in found.versions("data-version")}
    if given is not None:
        return needed | {given}
    if needed:
        return needed
    installed = [found.versions("installed") for found in hosts]
    obtainable = [found.versions("installed") | found.versions("offered") for found in hosts]
    for choices in (installed, obtainable):
        if common := set(SUPPORTED_VERSIONS).intersection(*choices):
            return {max(common)}
    return set()


def changes_of(wanted: Wanted, found: Found, versions: set[int]) -> Changes:
    """Return what a host lacks."""
    packages = [] if found.has("venv") or found.has("program") else ["python3-venv"]
    packages += found.all("lacks")
    packages += [f"postgresql-{version}" for version in _missing_versions(wanted, found, versions)]
    paths = [path for path, content in wanted.files.items() if not found.has_file(path, content)]
    action = Action.START
    if _is_running(wanted, found):
        is_current = (found.text("run"), found.text("link")) == (wanted.run_id, wanted.program)
        action = Action.NONE if is_current else Action.RESTART
    return Changes(
        packages,
        creates_user=not found.has("user"),
        installs_program=not found.has("program"),
        new_paths=[path for path in paths if not found.has_path(path)],
        replaced_paths=[path for path in paths if found.has_path(path)],
        action=action,
    )


def _needs_packaged_postgresql(wanted: Wanted) -> bool:
    return bool(wanted.config.postgresql.listen) and not wanted.config.postgresql.programs


def _missing_versions(wanted: Wanted, found: Found, versions: set[int]) -> list[int]:
    return sorted(versions - found.versions("installed")) if _needs_packaged_postgresql(wanted) else []


def _is_running(wanted: Wanted, found: Found) -> bool:
    return f"quorate-node@{wanted.node}.service" in found.all("active")


def objections(
    nodes: Sequence[Wanted],
    hosts: Sequence[Found],
    versions: set[int],
    *,
    may_overwrite: bool = False,
    former_clusters: Sequence[str] = (),
    known: Collection[str] = (),
) -> Iterator[str]:
    """Yield each reason not to deploy, with its host. With `may_overwrite`, changes on a host are not a reason.

    `former_clusters` are the earlier names of a cluster that is being restored. For `known`, see `checksums.py`.
    """
    first_names: dict[str, str] = {}
    for wanted, found in zip(nodes, hosts, strict=True):
        texts = [*_of_system(wanted, found, versions), *_of_data(wanted, found, is_restore=bool(former_clusters))]
        texts += [*_of_occupants(wanted, found, former_clusters), *_of_disks(wanted, found)]
        if not may_overwrite:
            texts += _of_edited_files(wanted, found, known)
        if (other := first_names.setdefault(found.text("machine"), wanted.host)) != wanted.host:
            texts.append(f"it is the same machine as {other}")
        yield from (f"{wanted.host}: {text}" for text in texts)


def _of_system(wanted: Wanted, found: Found, versions: set[int]) -> Iterator[str]:
    if not found.has("systemd"):
        yield "it does not run systemd; start the node by other means, as the page on deployment describes"
    python = found.text("python") or found.text("offered-python")
    if python and tuple(map(int, python.split("."))) < _PYTHON_MIN:
        yield f"its python3 has version {python}, but Quorate needs 3.14; install that as /usr/local/bin/python3.14"
    if (packages := changes_of(wanted, found, versions).packages) and not found.has("apt"):
        yield f"it is neither Debian nor Ubuntu, so install the equivalent of {' and '.join(packages)} yourself"
    offered = found.versions("offered")
    if _needs_packaged_postgresql(wanted) and not versions:
        choices = ", ".join(map(str, sorted(offered | found.versions("installed")))) or "none"
        yield f"no supported PostgreSQL is available on all hosts (here: {choices}); check apt, or {_MORE_VERSIONS}"
    for version in _missing_versions(wanted, found, versions):
        if offered and version not in offered:
            yield f"apt does not offer PostgreSQL {version}; {_MORE_VERSIONS}"
    for name in found.all("unknown-host"):
        yield f"it cannot resolve the name {name}; add that to its DNS or to /etc/hosts"
    if found.has("fixed-program"):
        yield "/opt/quorate is not a link, so it cannot lead to a new version; move it away"


def _of_data(wanted: Wanted, found: Found, *, is_restore: bool) -> Iterator[str]:
    config, owner = wanted.config, found.owner_of_data()
    if owner == (UNFINISHED_RESTORE, wanted.node):
        if not is_restore:
            yield f"{config.data} has an unfinished restore; continue that, or move it away"
    elif owner is not None and owner != (config.cluster, wanted.node):
        yield (
            f"{config.data} has the data of node {owner[1]} of the cluster {owner[0]}; run `systemctl disable --now "
            f"quorate-node@{owner[1]}`, and move that away first"
        )
    elif owner is None and found.has("data") and (is_restore or config.cluster not in found.all("cluster")):
        yield f"{config.data} is not empty, and is not the data of this node; move that away first"


def _of_occupants(wanted: Wanted, found: Found, former_clusters: Sequence[str]) -> Iterator[str]:
    config, clusters = wanted.config, found.all("cluster")
    has_only_own_file = len(clusters) == 1 and found.has_path(f"{CONFIG_DIRECTORY}/node-{wanted.node}.toml")
    for cluster in sorted(set(clusters) - {config.cluster, *(former_clusters if has_only_own_file else ())}):
        yield f"/etc/quorate has the files of the cluster {cluster}, with the key of its backups; move them away first"
    for unit in found.all("active"):
        if unit != f"quorate-node@{wanted.node}.service":
            yield f"another node runs there; if it is no longer a member, run `systemctl disable --now {unit}`"
    taken = {int(text, 16) for text in found.all("port")}
    for port in () if found.all("active") else sorted(taken.intersection(wanted.ports)):
        advice = "stop that program, or choose other ports for the cluster"
        if config.postgresql.listen.endswith(f":{port}"):
            advice = "if that is the distribution's PostgreSQL, stop and disable it, or give `init` a --postgresql-port"
        yield f"port {port} is in use; {advice}"


def _of_edited_files(wanted: Wanted, found: Found, known: Collection[str]) -> Iterator[str]:
    """Object to replacing a file that a person has put on the host, by hand or from another copy of the directory.

    The directory of `init` may be older than that file. Its version would then bring back a retired password or a
    revoked certificate, or drop a setting or a key of the backups.
    """
    paths = [
        path
        for path, content in wanted.files.items()
        if path.startswith(f"{CONFIG_DIRECTORY}/")
        and found.has_own_version(path, known)
        and not found.has_file(path, content)
    ]
    if paths:
        yield (
            f"it has other versions of {_by_folder(paths)}, which are not from this directory; copy the changes "
            "that you want to keep, such as passwords and revocations, into your own files, and then add --overwrite"
        )


def _of_disks(wanted: Wanted, found: Found) -> Iterator[str]:
    config = wanted.config
    if config.storage.mount and not found.has("mount"):
        yield f"no volume is mounted at {config.storage.mount}"
    if wanted.backup_directory and not found.has("backups"):
        yield f"the directory {wanted.backup_directory} for the backups does not exist; mount it on all hosts"
    free_bytes = int(found.text("free-kib") or 0) << 10
    if not found.has("data") and free_bytes < _FREE_BYTES_MIN + config.storage.free_bytes_min:
        yield f"the disk of {config.data} has only {free_bytes >> 20:,} MiB free; a node needs 2 GiB and its reserve"
