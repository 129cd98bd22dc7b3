"""The benchmark of the shop runs at a small size. Its figures are not checked."""

import socket
import subprocess
import sys
from pathlib import Path

import pytest

pytestmark = [pytest.mark.real, pytest.mark.long]


def test_all_answers_equal_those_of_postgresql_also_from_kept_data(tmp_path: Path) -> None:
    with socket.create_server(("127.0.0.1", 0)) as probe:
        port = probe.getsockname()[1]

    def output(*options: str) -> str:
        command = ["-m", "benchmarks", "second-year", "--lines=7500", f"--keep={tmp_path}", f"--port={port}", *options]
        return subprocess.check_output([sys.executable, *command], cwd=Path(__file__).parents[3], text=True)

    assert "41 of 41 answers are equal" in output("--beside=writer")
    assert output("--beside=site", "--only=cascade").count("; 0 errors") == 2
