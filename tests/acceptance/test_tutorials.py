"""The commands and programs of the tutorials work as they are written, and print what their comments say."""

import re
import tempfile
from pathlib import Path

import pytest
from psycopg.conninfo import conninfo_to_dict

from quorate.base.runtime import free_address
from quorate.lab.processes.programs import program
from tests.acceptance.tutorials import follow
from tests.contract.postgresql.server import new_database

pytestmark = [pytest.mark.real, pytest.mark.slow]

DOCS = Path(__file__).parents[2] / "docs"
START = (DOCS / "start/without-django.md").read_text("utf-8")


def blocks(text, language):
    return re.findall(rf"```{language}\n(.*?)```", text, re.DOTALL)


@pytest.fixture
def three_steps(monkeypatch):
    """Give the pages of the three steps with free ports, and point libpq to a private PostgreSQL."""
    program("curl", package="curl")
    program("psql", package="postgresql")
    cluster, site = (str(free_address().port) for _ in range(2))
    names = ("find-races", "replace-redis-and-celery", "run-postgresql", "move-your-tables")
    pages = [(DOCS / "start" / f"{name}.md").read_text("utf-8") for name in names]
    with new_database() as url:
        for name in ("host", "port", "user"):
            monkeypatch.setenv(f"PG{name.upper()}", conninfo_to_dict(url)[name])
        # The default template of that server has the simulator's clock.
        used = {"6380": cluster, "8000": site, "createdb": "createdb -T template0"}
        used['"NAME": "tutorial"'] = '"NAME": "tutorial", "TEST": {"TEMPLATE": "template0"}'
        yield [re.sub("|".join(used), lambda written: used[written[0]], page) for page in pages]


@pytest.fixture
def open_directory():
    """Under root, the servers of the nodes have another user, who cannot enter pytest's directories."""
    with tempfile.TemporaryDirectory(prefix="quorate-tutorial-") as name:
        Path(name).chmod(0o755)
        yield Path(name)


def test_a_shop_takes_the_three_steps(three_steps, open_directory):
    assert follow("".join(three_steps[:3]), open_directory) == 17


@pytest.mark.long
def test_quorate_runs_the_postgresql_without_the_other_steps(three_steps, open_directory):
    shop = three_steps[0].partition("## Search for races")[0]
    assert follow(shop + three_steps[2], open_directory) == 8


@pytest.mark.long
def test_the_tables_move_after_the_second_step(three_steps, tmp_path):
    assert follow("".join([*three_steps[:2], three_steps[3]]), tmp_path) == 14


@pytest.mark.long
def test_the_tables_move_without_the_other_steps(three_steps, tmp_path):
    shop = three_steps[0].partition("## Search for races")[0]
    assert follow(shop + three_steps[3], tmp_path) == 5


def test_the_first_program_and_its_test_run(tmp_path):
    assert follow(START.partition("## FastAPI")[0], tmp_path) == 2


def test_the_example_of_keys_runs(capsys):
    (code,) = [code for code in blocks(START, "python") if ":memory:" in code]
    exec(code, {})
    assert capsys.readouterr().out.splitlines() == re.findall(r"print\(.*\)  # (.*)", code)


@pytest.mark.long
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


@pytest.mark.long
def test_every_step_of_the_first_cluster_works(tmp_path):
    program("redis-cli", package="redis-tools")
    program("curl", package="curl")
    assert follow((DOCS / "operations/first-cluster.md").read_text("utf-8"), tmp_path) > 10
