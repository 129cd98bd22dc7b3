"""What `--hosts` and `--restore` change in the directory of `init`.

They change a draft, which replaces the directory's files only after all hosts have passed their checks. So a mistyped
host, a refusal or `--dry-run` changes nothing.
"""

import shutil
import time
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from itertools import zip_longest
from pathlib import Path
from tempfile import TemporaryDirectory

from quorate.base.runtime import write_secret
from quorate.kernel.errors import UsageError
from quorate.node.process.provisioning import hosts_in, newest_config, rewrite_for_restore, write_env, write_next_node


@contextmanager
def drafted(directory: Path) -> Iterator[Path]:
    """Yield a private copy of the files."""
    with TemporaryDirectory(prefix="quorate-draft-") as draft:
        for path in filter(Path.is_file, directory.iterdir()):
            shutil.copy(path, draft)
        yield Path(draft)


def adopt(draft: Path, directory: Path) -> None:
    """Write the files that have changed. Those of the nodes come last and in order, because the newest one counts."""
    paths = sorted(draft.iterdir(), key=lambda path: (path.match("node-*.toml"), len(path.name), path.name))
    changed = [path for path in paths if not _is_same(path, directory / path.name)]
    for path in changed:
        write_secret(directory / path.name, path.read_bytes().decode())
        if path.suffix == ".pem":
            shutil.copymode(path, directory / path.name)
    if any(path.name == "env" for path in changed):
        write_env(directory, newest_config(directory))  # it has the path of its directory


def _is_same(path: Path, other: Path) -> bool:
    return other.exists() and other.read_bytes() == path.read_bytes()


def differences(directory: Path, hosts: Sequence[str]) -> tuple[list[int], list[str]]:
    """Return the nodes that are not on some hosts, and the hosts that have no node. No hosts means the present ones."""
    present = hosts_in(newest_config(directory))
    if len(set(hosts)) < len(hosts):
        raise UsageError(f"--hosts must name each host once, got {','.join(hosts)}")
    gone = [node for node, host in present.items() if hosts and host not in hosts]
    return gone, [host for host in hosts if host not in present.values()]


def replace_host(directory: Path, hosts: Sequence[str]) -> list[str]:
    """Write the files of a successor, if one of the hosts is new. Return the change in words."""
    present, (gone, new) = hosts_in(newest_config(directory)), differences(directory, hosts)
    if not gone and not new:
        return []
    if (len(gone), len(new)) != (1, 1):
        raise UsageError(
            f"--hosts replaces one of {','.join(present.values())} at a time, got {','.join(hosts)}. If the majority "
            "is lost, add --restore. To grow, use `quorate init --add`"
        )
    if newest_config(directory).get("replication", {}).get("by", "raft") != "raft":
        raise UsageError("--hosts needs replication by raft; use `quorate init --add`, and the commands that it prints")
    node, _commands = write_next_node(directory, new[0], gone[0])
    return [f"node {node} on {new[0]} replaces node {gone[0]} on {present[gone[0]]}"]


def found_again(directory: Path, hosts: Sequence[str]) -> None:
    """Make the files those of a new cluster on some hosts. A host that stays keeps its node."""
    gone, new = differences(directory, hosts)
    for host, node in zip_longest(new, gone[: len(new)]):
        write_next_node(directory, host, node)
    nodes = [str(node) for node in hosts_in(newest_config(directory)) if node not in gone]
    rewrite_for_restore(directory, nodes, time.time())
