"""The TCL suite of Valkey 8.1.1, from Debian's source package, or from the checkout that VALKEY_SOURCE names."""

import os
import re
import shutil
import subprocess
from collections import Counter
from pathlib import Path

import pytest

from quorate.base.runtime import free_address
from quorate.lab.processes.programs import NotInstalled, program
from tests.acceptance.redis_port.counts import parts
from tests.acceptance.suites import check_results, known_failures, unpacked

pytestmark = [pytest.mark.real, pytest.mark.slow]

HERE = Path(__file__).parent
ARCHIVE = "pool/main/v/valkey/valkey_8.1.1+dfsg1.orig.tar.xz"
SHA256 = "d9bbd82eecb82f359e649a0007ad3dc1b47cc15afa626348ca86b73c4ae2c7ee"
# The suite's own tags for tests that need the internals of Valkey.
TAGS = "-slow -needs:debug -needs:repl -needs:save -needs:pfdebug -repl -large-memory"
# Patterns, each followed by its replacement, for what --skiptest cannot express.
EDITS = {
    "scripting": (rb"is_eval \{0 1\}", b"is_eval {1}"),  # the tests run through FUNCTION too, under the same names
    "pubsub": (rb"r expire foo 1\b", b"r expire foo 100"),  # the key must still exist for the next command
    "sort": (rb'10000 .* "Big .*"', b""),  # 60,000 writes outside of any test, each with a sync of the disk
    "maxmemory": (
        # Quorate is an external server, and `used_memory` is the size of the data only while there is a limit.
        rb'start_server \{tags \{"maxmemory[" ]+external:skip"\}\} \{',
        b"start_server {} {r config set maxmemory 1gb",
        rb"used\+[14]00\*1024",  # 50,000 writes, each with a sync of the disk
        b"used+16*1024",
    ),
}


def download(directory: Path) -> Path:
    """Fetch the source from a mirror that apt is configured to use."""
    helper = program("apt-helper", package="apt", more=["/usr/lib/apt"])
    mirrors = subprocess.check_output(
        ["apt-get", "indextargets", "--no-release-info", "--format", "$(REPO_URI)"], text=True
    )
    archive = directory / "valkey.tar.xz"
    for mirror in dict.fromkeys(mirrors.split()):
        if subprocess.run([helper, "download-file", mirror + ARCHIVE, archive], check=False).returncode == 0:
            return archive
    raise NotInstalled(f"no mirror has {ARCHIVE}", package="valkey source (a download)")


@pytest.mark.parametrize(("part", "passed_count"), parts("Valkey"))
def test_only_known_tests_of_valkey_fail(part: str, passed_count: int, port: str, tmp_path: Path) -> None:
    command = [program("tclsh", package="tcl"), "tests/test_helper.tcl", "--single", f"unit/{part}", "--tags", TAGS]
    # The suite listens 32 ports below its base. Some of its tests make thousands of writes, each with a sync of the disk.
    command += f"--host 127.0.0.1 --port {port} --baseport {free_address().port + 32} --timeout 300".split()
    command += ["--durable", "--ignore-encoding", "--ignore-digest"]
    for name in known_failures(HERE / "valkey_not_run.txt"):
        command += ["--skiptest", "/^" + ".*".join(map(re.escape, name.split("*"))) + "$"]
    shutil.copytree(Path(os.environ.get("VALKEY_SOURCE") or unpacked(SHA256, download), "tests"), tmp_path / "tests")
    edits = EDITS.get(part, ())
    for pattern, replacement in zip(edits[::2], edits[1::2], strict=True):
        source = tmp_path / f"tests/unit/{part}.tcl"
        source.write_bytes(re.sub(pattern, replacement, source.read_bytes()))
    done = subprocess.run(
        command, cwd=tmp_path, env={**os.environ, "TERM": "dumb"}, capture_output=True, timeout=580, check=False
    )
    output = (done.stdout + done.stderr).decode(errors="replace")
    print(output)
    results, seen = {}, Counter()
    for verdict, name in re.findall(
        r"^\[(ok|err|exception|TIMEOUT)\]: (.*?) *(?:\(\d+ ms\)|in tests/\S+)?$", output, re.MULTILINE
    ):
        seen[name] += 1
        results[f"{part}: {name}" + (f" #{seen[name]}" if seen[name] > 1 else "")] = verdict == "ok"
    check_results(results, HERE / "valkey.txt", passed_count_min=passed_count)
