"""The commands of docs/first-cluster.md work as they are written, and print what their comments say."""

import contextlib
import os
import re
import signal
import subprocess
from pathlib import Path

import pytest

from quorate.lab.processes.programs import program

pytestmark = [pytest.mark.real, pytest.mark.slow, pytest.mark.soak]

PAGE = Path(__file__).parents[2] / "docs" / "first-cluster.md"


def test_every_step_works(tmp_path):
    program("redis-cli", package="redis-tools")
    program("curl", package="curl")
    script = "".join(re.findall(r"```sh\n(.*?)```", PAGE.read_text("utf-8"), re.DOTALL))
    script, check_count = re.subn(r"(.*)    # prints (.*)", r"""said=$(\1); grep -wF '\2' <<< "$said" """, script)
    assert check_count > 10
    with subprocess.Popen(["bash", "-exc", script], cwd=tmp_path, start_new_session=True) as shell:
        try:
            assert shell.wait(500) == 0
        finally:
            with contextlib.suppress(ProcessLookupError):
                os.killpg(shell.pid, signal.SIGKILL)
