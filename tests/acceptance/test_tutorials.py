"""The commands and programs of the tutorials work as they are written, and print what their comments say."""

import contextlib
import os
import re
import shlex
import signal
import subprocess
import sys
from pathlib import Path

import pytest

from quorate.lab.processes.programs import program
from quorate.runtime import free_address

pytestmark = [pytest.mark.real, pytest.mark.slow]

DOCS = Path(__file__).parents[2] / "docs"
START = (DOCS / "start/keys-and-jobs.md").read_text("utf-8")


def blocks(text, language):
    return re.findall(rf"```{language}\n(.*?)```", text, re.DOTALL)


def follow(text, directory):
    """Write the files that a page names in their first line, and run its commands. Return the number of checks."""
    for code in blocks(text, "python"):
        if named := re.match(r"# (\w+\.py)\n", code):
            (directory / named[1]).write_text(code, "utf-8")
    script = "".join(blocks(text, "sh"))
    script, check_count = re.subn(r"(.*)    # prints (.*)", lambda line: check(*line.groups()), script)
    variables = {name: value for name, value in os.environ.items() if not name.startswith(("QUORATE_", "PYTEST_"))}
    variables["PATH"] = os.pathsep.join([str(Path(sys.executable).parent), variables["PATH"]])
    with subprocess.Popen(["bash", "-exc", script], cwd=directory, env=variables, start_new_session=True) as shell:
        try:
            assert shell.wait(500) == 0
        finally:
            with contextlib.suppress(ProcessLookupError):
                os.killpg(shell.pid, signal.SIGKILL)
    return check_count


def check(command, expected):
    return f'said=$({command}); grep -wF {shlex.quote(expected)} <<< "$said"'


def test_the_first_program_and_its_test_run(tmp_path):
    assert follow(START.partition("## FastAPI")[0], tmp_path) == 2


def test_the_example_of_keys_runs(capsys):
    (code,) = [code for code in blocks(START, "python") if ":memory:" in code]
    exec(code, {})
    assert capsys.readouterr().out.splitlines() == re.findall(r"print\(.*\)  # (.*)", code)


@pytest.mark.soak
def test_the_shop_moves_to_three_secured_nodes_and_into_ranges(tmp_path):
    program("curl", package="curl")
    program("redis-server", package="redis-server")
    program("redis-cli", package="redis-tools")
    first, web, redis = (free_address().port for _ in range(3))
    before = f"""```sh
redis-server --bind 127.0.0.1 --port {redis} --repl-diskless-sync-delay 0 & disown
until redis-cli -p {redis} set shop:old imported; do sleep 0.1; done
```"""
    read = f"REDISCLI_AUTH=$QUORATE_PASSWORD redis-cli -p {first} --tls --cacert cluster/ca.pem"
    stop = 'kill "${pid[@]}"'
    text = START + (DOCS / "start/growing-into-ranges.md").read_text("utf-8")
    for written, used in {
        "init cluster": f"init cluster --port {first}",
        "8000": str(web),
        "6379": str(redis),
        stop: f"{read} get shop:old    # prints imported\n{read} get shop:paid    # prints 3\n{stop}",
    }.items():
        assert written in text
        text = text.replace(written, used)
    assert follow(before + text, tmp_path) == 8


@pytest.mark.soak
def test_every_step_of_the_first_cluster_works(tmp_path):
    program("redis-cli", package="redis-tools")
    program("curl", package="curl")
    assert follow((DOCS / "operations/first-cluster.md").read_text("utf-8"), tmp_path) > 10
