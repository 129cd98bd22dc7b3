"""Generated programs have the same outcome on Redis and on Quorate; see `comparison`. Each takes about a minute."""

import concurrent.futures
import contextlib
import json
import subprocess

import pytest

from quorate.lab.processes import program
from tests.contract.celery.comparison import behaviour
from tests.contract.celery.comparison.programs import generate
from tests.contract.celery.comparison.runs import run_program
from tests.contract.celery.comparison.verdicts import differences
from tests.contract.celery.conftest import Shop
from tests.contract.conftest import free_ports
from tests.contract.postgresql.server import new_database
from tests.releases.trees import ROOT, SEVENTH, SIXTH, environment_of, source_tree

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
            yield f"redis://127.0.0.1:{port}", server
        finally:
            server.terminate()


@contextlib.contextmanager
def both_shops(settings, node, directory, tree):
    """Yield ours, that on Redis, and the process of Redis. Both keep their results there, so only the broker differs."""
    with real_redis(directory) as (redis_url, server), new_database() as rows_url:
        shops = []
        for number, name in enumerate(("quorate", "redis")):
            (directory / name).mkdir()
            shops.append(shop := Shop("compared", node, rows_url, directory / name))
            shop.environment |= {"DJANGO_SETTINGS_MODULE": "settings", "RESULTS": f"{redis_url}/{number}"}
        ours, theirs = shops
        ours.environment |= {"SETTINGS": json.dumps(settings), **environment_of(tree)}
        without_quorate = {"CELERY_BROKER_TRANSPORT": None, "INSTALLED_APPS": []}
        theirs.environment |= {"SETTINGS": json.dumps(settings | without_quorate), "BROKER": f"{redis_url}/2"}
        ours.run("migrate", "quorate")
        yield ours, theirs, server


def compare(seed, node, directory, tree=ROOT):
    generated = generate(seed)
    print(generated.settings, *generated.steps, sep="\n")
    with (
        both_shops(generated.settings, node, directory, tree) as (*shops, _),
        concurrent.futures.ThreadPoolExecutor() as threads,
    ):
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


def compare_behaviour(seed, node, directory, tree=ROOT):
    """Return the names of the observations that differ."""
    program = behaviour.generate(seed)
    with (
        both_shops(program[0], node, directory, tree) as (*shops, server),
        concurrent.futures.ThreadPoolExecutor() as threads,
    ):
        ours, theirs = threads.map(behaviour.observe, [program] * 2, shops, [node.nodes[1].process, server])
    different = sorted(name for name in ours if ours[name] != theirs[name])
    for name in different:
        print(name, ours[name], theirs[name], sep="\n")
    assert len(theirs["tasks of hooks"]) > 10
    return different


@pytest.mark.parametrize(("pool", "seed"), [(behaviour.generate(seed)[1], seed) for seed in range(16)])
def test_tasks_start_in_the_order_and_number_in_which_they_do_on_redis(pool, seed, node, tmp_path):
    assert compare_behaviour(seed, node, tmp_path) == [], pool


def test_the_comparison_finds_the_faults_of_0_6_0(make_cluster, tmp_path):
    tree = source_tree(SEVENTH)
    old = make_cluster(1)
    old.nodes[1].prefix = ["env", *(f"{name}={value}" for name, value in environment_of(tree).items())]
    old.start()
    found = compare_behaviour(0, old, tmp_path, tree)
    assert found == [
        "a bulk passes a due task",
        "copies at once",
        "hooks and signals",
        "order of two producers",
        "tasks of hooks",
    ]
