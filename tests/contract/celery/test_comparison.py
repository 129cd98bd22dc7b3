"""Generated programs have the same outcome on Redis and on Quorate; see `comparison`. Each takes about a minute."""

import concurrent.futures
import contextlib
import json
import subprocess

import pytest

from quorate.lab.processes import program
from tests.contract.celery.comparison.programs import generate
from tests.contract.celery.comparison.runs import run_program
from tests.contract.celery.comparison.verdicts import differences
from tests.contract.celery.conftest import Shop
from tests.contract.conftest import free_ports
from tests.contract.postgresql.server import new_database
from tests.releases.trees import ROOT, SIXTH, environment_of, source_tree

pytestmark = [pytest.mark.real, pytest.mark.slow, pytest.mark.long]


@contextlib.contextmanager
def real_redis(directory):
    [port] = free_ports(1)
    command = [
        program("redis-server", package="redis-server"),
        "--bind",
        "127.0.0.1",
        "--port",
        str(port),
        "--save",
        "",
    ]
    with subprocess.Popen(command, stdout=subprocess.DEVNULL, cwd=directory) as server:
        try:
            yield f"redis://127.0.0.1:{port}"
        finally:
            server.terminate()


def compare(seed, node, directory, tree=ROOT):
    """Both sides keep their results in Redis, so that only the broker differs."""
    generated = generate(seed)
    print(generated.settings, *generated.steps, sep="\n")
    with real_redis(directory) as redis_url, new_database() as rows_url:
        shops = []
        for number, name in enumerate(("quorate", "redis")):
            (directory / name).mkdir()
            shops.append(shop := Shop("compared", node, rows_url, directory / name))
            shop.environment |= {"DJANGO_SETTINGS_MODULE": "settings", "RESULTS": f"{redis_url}/{number}"}
        ours, theirs = shops
        ours.environment |= {"SETTINGS": json.dumps(generated.settings), **environment_of(tree)}
        without_quorate = {"CELERY_BROKER_TRANSPORT": None, "INSTALLED_APPS": []}
        theirs.environment |= {"SETTINGS": json.dumps(generated.settings | without_quorate), "BROKER": f"{redis_url}/2"}
        ours.run("migrate", "quorate")
        with concurrent.futures.ThreadPoolExecutor() as threads:
            outcomes = list(threads.map(run_program, [generated] * 2, shops))
    print(*outcomes, sep="\n")
    return differences(*outcomes)


@pytest.mark.parametrize("seed", [4, *range(4), *range(5, 40)])
def test_a_program_has_the_outcome_that_it_has_on_redis(seed, node, tmp_path):
    assert compare(seed, node, tmp_path) == []


# A seed that finds each group of faults, and how they show.
FAULTS = {
    "reminders without a zone": (4, ["has run 0 times, and on Redis 1 times"]),
    "a bulk for another queue": (5, ["beside an idle worker"]),
    "a busy worker": (83, ["beside an idle worker"]),
    "a revocation before a deployment": (49, ["has run 1 times, and on Redis 0 times"]),
}


@pytest.mark.parametrize("faults", FAULTS)
def test_the_comparison_finds_the_faults_of_an_earlier_release(faults, node, tmp_path):
    """That is 0.5.0, whose producers and workers run here on the present node."""
    seed, expected = FAULTS[faults]
    found = "\n".join(compare(seed, node, tmp_path, source_tree(SIXTH)))
    print(found)
    assert [difference for difference in expected if difference not in found] == []
