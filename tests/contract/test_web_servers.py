"""A site gives each request its own answer under gevent, under uWSGI, and without assertions."""

import os
import signal
import socket
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import httpx
import pytest

import quorate.sql
import quorate.sync
from quorate.lab.processes.programs import program

pytestmark = pytest.mark.real

COUNT = 32
GUNICORN = "served_site --workers 2 --timeout 120 --no-control-socket --bind fd://{} "
UWSGI = "--module served_site --processes 2 --threads 3 --need-app --http-socket fd://{} "
SERVERS = {
    "gevent": (GUNICORN + "-k gevent", {}),
    "gevent after the import": (GUNICORN + "-k gevent -c python:served_client", {}),
    "gevent before the fork": (GUNICORN + "-k gevent --preload", {"PATCH_FIRST": "1"}),
    "optimized": (GUNICORN + "--threads 3 --preload", {"PYTHONOPTIMIZE": "2"}),
    "uwsgi with hooks": (UWSGI + "--master --py-call-uwsgi-fork-hooks", {}),
    "uwsgi with hooks and without a master": (UWSGI + "--py-call-uwsgi-fork-hooks", {}),
    "uwsgi with lazy apps": (UWSGI + "--master --lazy-apps", {}),
}


def command_of(server):
    if not server.startswith("uwsgi"):
        return [sys.executable, "-m", "gunicorn"]
    # uWSGI has its own interpreter, which loads our packages.
    uwsgi = program(str(Path(sys.executable).with_name("uwsgi")), package="uwsgi from PyPI")
    packages = [one for one in sys.path if one.endswith("site-packages")]
    return [uwsgi, *(f"--pythonpath={one}" for one in [*packages, Path(quorate.__file__).parents[1]])]


@pytest.mark.parametrize("server", SERVERS)
def test_each_request_gets_its_own_answer(server, make_cluster):
    command = command_of(server)
    options, variables = SERVERS[server]
    cluster = make_cluster(1)
    cluster.start()
    with (
        quorate.sync.connect(cluster.url) as db,
        quorate.sql.open(db, "site", isolation="read committed", dialect="postgresql") as sql,
        socket.create_server(("127.0.0.1", 0)) as listener,
    ):
        sql.execute("CREATE TABLE visits (id serial PRIMARY KEY, number int); CREATE TABLE total AS SELECT 0 AS n")
        process = subprocess.Popen(
            [*command, *options.format(listener.fileno()).split()],
            cwd=Path(__file__).parent,
            env={**os.environ, **variables, "CLUSTER": cluster.url},
            pass_fds=[listener.fileno()],
            start_new_session=True,
        )
        site = "http://{}:{}".format(*listener.getsockname())
        listener.close()
        try:
            with (
                httpx.Client(base_url=site, timeout=90, headers={"Connection": "close"}, trust_env=False) as client,
                ThreadPoolExecutor(8) as pool,
            ):
                answers = list(pool.map(lambda number: client.get(f"/{number}").text, range(COUNT)))
        finally:
            os.killpg(process.pid, signal.SIGKILL)
            process.wait()

        assert answers == [str(number) for number in range(COUNT)]
        assert sql.execute("SELECT count(DISTINCT number), max(n) FROM visits, total").fetchall() == [(COUNT, COUNT)]
        assert int(db.get("count")) == COUNT


@pytest.mark.parametrize("master", ["--master", ""])
def test_uwsgi_is_refused_if_it_would_fork_a_thread_unannounced(master):
    with socket.create_server(("127.0.0.1", 0)) as listener:
        done = subprocess.run(
            [*command_of("uwsgi"), *(UWSGI + master).format(listener.fileno()).split()],
            cwd=Path(__file__).parent,
            env={**os.environ, "CLUSTER": "quorate://{}:{}".format(*listener.getsockname())},
            pass_fds=[listener.fileno()],
            capture_output=True,
            text=True,
            timeout=60,
        )
    assert done.returncode != 0
    assert "give uWSGI --py-call-uwsgi-fork-hooks" in done.stderr


def test_an_embedded_store_works_under_gevent(tmp_path):
    source = """
import gevent.monkey; gevent.monkey.patch_all()
import sys, quorate.sync
with quorate.sync.open(sys.argv[1]) as db:
    gevent.joinall([gevent.spawn(db.execute, "INCR", "n") for _ in range(20)], raise_error=True)
    print(int(db.get("n")))
"""
    runs = [subprocess.check_output([sys.executable, "-c", source, tmp_path], timeout=90) for _ in range(2)]
    assert list(map(int, runs)) == [20, 40]


@pytest.mark.parametrize(
    "source", ["import quorate.sync; quorate.sync.open(':memory:')", "from quorate.races import race"]
)
def test_nodes_and_verdicts_insist_on_their_assertions(source):
    done = subprocess.run([sys.executable, "-O", "-c", source], capture_output=True, text=True, timeout=90, check=False)
    assert "needs assertions" in done.stderr
