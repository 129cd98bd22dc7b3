"""The four commands of the manual, with real ssh, apt, pip and systemd on three fresh machines, and a real S3 server.

It needs root, and the packages mmdebstrap, apt-utils, systemd-container and minio-server.
"""

import contextlib
import re
import tempfile
from pathlib import Path

import psycopg
import pytest

from tests.acceptance.deploy.machines import Machine, image_in
from tests.acceptance.deploy.shell import Operator, bucket
from tests.contract.supervisor.network import host_of, own_network
from tests.contract.supervisor.rig import wait_until

pytestmark = [pytest.mark.long, pytest.mark.real]

HOSTS = [host_of(node) for node in (1, 2, 3)]


@pytest.fixture(scope="module")
def operator():
    with contextlib.ExitStack() as stack:
        directory = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="quorate-deploy-")))
        image = image_in(directory)
        stack.enter_context(own_network())
        operator = Operator(directory)
        stack.enter_context(bucket(directory))
        for node in (1, 2, 3):
            stack.callback(Machine(node, image, directory, (directory / "key.pub").read_text()).close)
        try:
            for node in (1, 2, 3):
                wait_until(lambda node=node: "up\n" in operator.on(node, "echo up", status=None), timeout_s=120)
            operator.run(
                f"quorate init cluster --hosts {','.join(HOSTS)} --run-postgresql --backups s3://acme/quorate --copy-s3-keys"
            )
            yield operator
        finally:
            for node in (1, 2, 3):
                print((directory / f"db{node}.log").read_text()[-2_000:])
                operator.on(node, "journalctl -u 'quorate-node@*' -n 40 -o cat --no-pager", status=None)


def test_one_host_with_other_data_stops_the_deployment_before_any_change(operator):
    operator.on(3, "mkdir /var/lib/quorate && echo precious > /var/lib/quorate/rows")

    printed = operator.run(operator.deploy, status=1)

    assert f"{host_of(3)}: /var/lib/quorate is not empty" in printed
    assert operator.on(1, "ls -d /opt/* /etc/quorate /usr/lib/postgresql 2>/dev/null; true") == ""
    assert operator.on(3, "cat /var/lib/quorate/rows; rm -r /var/lib/quorate") == "precious\n"


def test_a_failed_deployment_is_repeated_and_ends_with_a_tested_backup(operator):
    """The package of PostgreSQL is left unpacked on one host, and pip fails on another."""
    operator.on(1, "rm -f /etc/localtime; touch /etc/localtime; mount --bind /etc/hostname /etc/localtime")
    operator.on(2, "mv /srv/wheels /srv/away")
    printed = operator.run(operator.deploy, status=1)
    assert "tzdata" in printed
    assert "check that pip reaches" in printed
    operator.on(1, "umount /etc/localtime")
    operator.on(2, "mv /srv/away /srv/wheels")

    printed = operator.run(operator.deploy)

    assert (printed.count("install the packages"), printed.count("install Quorate")) == (1, 2)
    assert "with PostgreSQL; restore tested at" in printed


def test_the_fourth_command_gives_a_database_that_works_under_the_hardening(operator):
    operator.url = re.search(r"(?m)^postgresql://\S+", operator.run("quorate postgresql create shop"))[0]

    with psycopg.connect(operator.url, autocommit=True) as sql:
        sql.execute("CREATE TABLE orders AS SELECT generate_series(1, 50000) AS id")
        # These use generated code if they may, and parallel workers with shared memory.
        sql.execute("SET jit_above_cost = 0; SET force_parallel_mode = on")
        assert sql.execute("SELECT count(*) FROM orders WHERE id % 2 = 0").fetchone() == (25_000,)
    assert operator.on(1, "ps -o user= -C postgres,quorate | sort -u") == "quorate\n"
    assert "Seccomp:\t2" in operator.on(
        1, "cat /proc/$(head -1 /var/lib/quorate/postgresql/data/postmaster.pid)/status"
    )
    assert operator.on(1, "pg_lsclusters --no-header") == ""
    expected = {"backup-key", "ca.pem", "node-2.key", "node-2.pem", "node-2.toml", "postgresql.key", "postgresql.pem"}
    assert set(operator.on(2, "ls /etc/quorate").split()) == expected | {"s3-env"}
    without_keys = "unset $(compgen -v AWS_); . cluster/env"
    operator.run(f"{without_keys}; quorate status; quorate cluster health; quorate backup list")


def test_a_repetition_changes_nothing_and_a_changed_file_restarts_only_its_node(operator):
    assert operator.run(operator.deploy).count("nothing to change") == 3
    primary = int(re.search(r"primary is on node (\d)", operator.run(". cluster/env; quorate postgresql status"))[1])
    with (operator.directory / f"cluster/node-{primary}.toml").open("a") as file:
        file.write("\n[log]\nslow_request_ms = 250\n")

    printed = operator.run(operator.deploy)

    assert re.findall(r"node (\d): restarting", printed) == [str(primary)]
    assert "is now the primary of PostgreSQL" in printed
    assert f"node-{primary}.toml" in operator.on(primary, "ls /etc/quorate/replaced/*")
    with psycopg.connect(operator.url) as sql:
        assert sql.execute("SELECT count(*) FROM orders").fetchone() == (50_000,)


def test_a_file_that_was_edited_on_its_host_is_replaced_only_on_request(operator):
    operator.on(2, "echo '# edited' >> /etc/quorate/node-2.toml")

    assert "other versions of node-2.toml" in operator.run(operator.deploy, status=1)
    assert operator.on(2, "tail -1 /etc/quorate/node-2.toml") == "# edited\n"

    operator.run(f"{operator.deploy} --overwrite")
    assert "# edited" not in operator.on(2, "cat /etc/quorate/node-2.toml")


def test_a_program_that_is_in_use_is_not_taken_for_an_unfinished_one(operator):
    operator.on(3, "rm /opt/quorate/.complete")

    assert "is in use" in operator.run(operator.deploy, status=1)

    assert "quorate 0." in operator.on(3, "/opt/quorate/bin/quorate --version && touch /opt/quorate/.complete")
