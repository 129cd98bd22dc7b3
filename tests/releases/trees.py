"""The source trees of earlier releases, taken from the history of this clone."""

import os
import subprocess
import sys
from contextlib import suppress
from pathlib import Path
from tempfile import TemporaryDirectory

from quorate.lab.processes.programs import NotInstalled, program

HERE = Path(__file__).parent
ROOT = HERE.parents[1]
FIRST, SECOND, THIRD, FOURTH, FIFTH, SIXTH = "cf03c0e", "08a2ed9", "b690474", "f88801c", "e9de285", "3bf97a1"
SEVENTH = "f1fe693"
# The release that may run beside this one.
PREVIOUS, PREVIOUS_VERSION = SEVENTH, "0.6.0"


def source_tree(commit):
    """Return a directory with the source of a commit. All tests share it, so that it is compiled only once."""
    if (tree := ROOT / ".cache" / "releases" / commit).exists():
        return _with_entry_points(tree)
    command = [program("git", package="git"), "archive", commit, "src"]
    archive = subprocess.run(command, cwd=ROOT, capture_output=True, check=False)
    if archive.returncode:
        raise NotInstalled(f"this clone lacks commit {commit}", package="a full clone")
    tree.parent.mkdir(parents=True, exist_ok=True)
    with TemporaryDirectory(dir=tree.parent) as scratch:
        subprocess.run(["tar", "x"], cwd=scratch, input=archive.stdout, check=True)
        run_python(Path(scratch), "-c", "import quorate.cli, quorate.server")  # otherwise three nodes do it at once
        with suppress(OSError):  # another worker was faster
            Path(scratch).rename(tree)
    return _with_entry_points(tree)


def _with_entry_points(tree):
    """Kombu loads the entry point of the installed release, also in a process that runs an earlier one."""
    plugin = tree / "src" / "quorate" / "api" / "kombu_plugin.py"
    if plugin.parent.is_dir() and not plugin.exists():
        plugin.write_text('SERIALIZER = (None, None, "application/x-quorate-unused")\n')
    return tree


def environment_of(tree):
    """Return the variables with which Python runs a tree. It caches its bytecode, because it starts many times."""
    return {} if tree == ROOT else {"PYTHONPATH": str(tree / "src"), "PYTHONDONTWRITEBYTECODE": ""}


def run_python(tree, *args, **options):
    """Run Python with the package of a tree; return its output."""
    environment = os.environ | environment_of(tree)
    done = subprocess.run([sys.executable, *args], env=environment, capture_output=True, check=False, **options)
    assert done.returncode == 0, (done.stdout + done.stderr).decode(errors="replace")[-3000:]
    return done.stdout
