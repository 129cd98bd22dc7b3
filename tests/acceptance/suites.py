"""Test suites written by others: download them, and compare their results with a list of known failures."""

import fcntl
import hashlib
import re
import shutil
import subprocess
import sys
import tempfile
from collections.abc import Callable, Mapping
from pathlib import Path

from quorate.lab.processes.programs import NotInstalled

CACHE = Path(__file__).parents[2] / ".cache" / "acceptance"


def unpacked(sha256: str, download: Callable[[Path], Path]) -> Path:
    """Return the directory with the content of an archive. `download` saves it in a directory and returns its path."""
    target = CACHE / sha256[:16]
    CACHE.mkdir(parents=True, exist_ok=True)
    with target.with_suffix(".lock").open("w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)  # tests run in several processes
        if not target.exists():
            with tempfile.TemporaryDirectory(dir=CACHE) as scratch:
                archive, content = download(Path(scratch)), Path(scratch, "content")
                found = hashlib.sha256(archive.read_bytes()).hexdigest()
                assert found == sha256, f"{archive.name} has the hash {found}, expected {sha256}"
                if archive.suffix == ".whl":
                    shutil.unpack_archive(archive, content, "zip")
                else:
                    content.mkdir()
                    subprocess.run(["tar", "-xf", archive, "-C", content, "--strip-components=1"], check=True)
                content.rename(target)
    return target


def from_index(requirement: str, sha256: str, *, sdist: bool = False, is_isolated: bool = False) -> Path:
    """Return the unpacked wheel or sdist of `name==version` from pip's index. Without network the test is left out.

    This environment has hatchling, which reads the metadata of an sdist. For another build system, set `is_isolated`.
    """

    def download(directory: Path) -> Path:
        # With the hash in the requirement, pip checks an sdist before it runs any code of it.
        (directory / "pinned").write_text(f"{requirement} --hash=sha256:{sha256}")
        form = f"--{'no' if sdist else 'only'}-binary={requirement.partition('==')[0]}"
        options = [
            "--no-deps",
            *([] if is_isolated else ["--no-build-isolation"]),
            "--disable-pip-version-check",
            "--ignore-requires-python",
            "--retries=1",
            "--timeout=20",
            "-r",
            "pinned",
            "-d",
            "files",
        ]
        command = [sys.executable, "-m", "pip", "download", form, *options]
        done = subprocess.run(command, cwd=directory, capture_output=True, text=True, check=False)
        if "No matching distribution" in done.stderr:
            raise NotInstalled(done.stderr, package=f"{requirement} (a download)")
        assert done.returncode == 0, done.stderr
        return next((directory / "files").iterdir())

    return unpacked(sha256, download)


def known_failures(path: Path) -> dict[str, str]:
    """Return test name → reason. In the file, each line `# reason` is followed by names; `*` matches any text."""
    known, reason = {}, ""
    for line in path.read_text().splitlines():
        if not line or line.startswith("#"):
            reason = line.lstrip("# ")
        else:
            assert reason, f"{path.name}: {line!r} needs a line '# reason' above it"
            known[line] = reason
    return known


def check_results(results: Mapping[str, bool], *known: Path, passed_count_min: int) -> None:
    """Fail on an unknown failure, on a known failure that passes, and if too few tests passed.

    Args:
        results: test name → whether it passed; may be a part of the suite.
        known: see `known_failures`.
        passed_count_min: notices tests that no longer run.
    """
    problems, explained = [], set()
    for path, line in [(one, name) for one in known for name in known_failures(one)]:
        pattern = re.compile(".*".join(map(re.escape, line.split("*"))))
        names = list(filter(pattern.fullmatch, results))
        explained.update(names)
        if names and all(results[name] for name in names):
            problems.append(f"passes now, remove it from {path.name}: {line}")
    problems += [f"failed: {name}" for name, passed in results.items() if not passed and name not in explained]
    passed_count = sum(results.values())
    print(f"{known[0].stem}: {passed_count} passed, {len(results) - passed_count} failed")
    if passed_count < passed_count_min:
        problems.append(f"{passed_count} tests passed, expected at least {passed_count_min}")
    assert not problems, "\n".join(problems)
