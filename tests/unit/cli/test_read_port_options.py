"""How a node, `quorate init` and `quorate up` get a read port, and what that does to the server's settings."""

import subprocess

import msgspec
import pytest
from psycopg.conninfo import conninfo_to_dict
from typer.testing import CliRunner

from quorate.cli.app import app
from quorate.cli.deploy.nodes import read_nodes
from quorate.kernel.errors import ConfigError, UsageError
from quorate.node.process.config_file import load_config
from quorate.node.process.local_configs import prepare_local_configs
from quorate.node.process.local_postgresql import place_read_ports
from quorate.node.process.postgresql_supervisor import _setup_of
from quorate.node.server.config.postgresql import Postgresql
from quorate.postgresql.settings import server_settings

pytestmark = [pytest.mark.real, pytest.mark.slow]


def init(directory, *options):
    return CliRunner().invoke(app, ["init", str(directory), *options], catch_exceptions=False).output


def read_ports(directory):
    return [load_config(path).postgresql.read_listen for path in sorted(directory.glob("node-*.toml"))]


def files(directory):
    return {path.name: path.read_bytes() for path in directory.iterdir() if path.is_file()}


@pytest.mark.parametrize("name", ["My Projects", "R&D", "release%2F2", "a=b?c#d+[é]@'x'"])
def test_the_url_in_env_is_right_whatever_its_directory_and_password_are(tmp_path, name):
    init(directory := tmp_path / name, "--hosts", "a,b,c", "--backups=none", "--run-postgresql")
    (directory / "postgresql-password").write_text(f"{name}/:\n")
    script = '. "$1/env" && printf %s "$QUORATE_POSTGRESQL_URL"'

    found = conninfo_to_dict(subprocess.check_output(["bash", "-c", script, "-", directory], text=True))

    assert (found["sslrootcert"], found["password"]) == (str(directory / "ca.pem"), f"{name}/:")


def test_init_gives_each_host_the_port_and_a_later_node_gets_it_too(tmp_path):
    init(
        directory := tmp_path / "c",
        "--hosts",
        "a,b,c",
        "--backups=none",
        "--run-postgresql",
        "--postgresql-read-port",
        "5433",
    )
    init(directory, "--add", "d")

    assert read_ports(directory) == ["0.0.0.0:5433"] * 4
    assert "@a:5433,b:5433,c:5433,d:5433/app" in (directory / "env").read_text()
    assert all(5433 in wanted.ports for wanted in read_nodes(directory, build=b"build"))


def test_the_port_is_added_to_a_cluster_and_moved_and_removed_without_a_trace(tmp_path):
    init(directory := tmp_path / "c", "--run-postgresql")
    before = files(directory)

    assert "quorate rollout restart" in init(directory, "--postgresql-read-port", "5442")
    init(directory, "--postgresql-read-port", "5443")
    assert read_ports(directory) == ["127.0.0.1:5443", "127.0.0.1:5444", "127.0.0.1:5445"]
    init(directory, "--postgresql-read-port", "0")
    assert files(directory) == before


@pytest.mark.parametrize(
    ("options", "message"),
    [
        (["--postgresql-read-port", "5442"], "add --run-postgresql"),
        (["--run-postgresql", "--postgresql-read-port", "5434"], "5434, which the cluster uses"),
        (["--run-postgresql", "--postgresql-read-port", "7278"], "7280, which the cluster uses"),
    ],
)
def test_init_refuses_a_bad_port_before_it_writes_a_file(tmp_path, options, message):
    with pytest.raises(UsageError, match=message):
        init(tmp_path / "c", *options)
    assert not (tmp_path / "c").exists()


def test_a_refused_port_leaves_the_files_of_a_cluster_unchanged(tmp_path):
    init(directory := tmp_path / "c", "--run-postgresql")
    before = files(directory)

    with pytest.raises(UsageError, match="5432, which the cluster uses"):
        init(directory, "--postgresql-read-port", "5430")
    assert files(directory) == before


def test_up_places_moves_and_removes_the_ports(tmp_path):
    paths = prepare_local_configs(2, tmp_path, 6380, None, 0)
    with pytest.raises(UsageError, match="add --run-postgresql"):
        place_read_ports(paths, 5442)
    for place, path in enumerate(paths):
        table = f'\n[postgresql]\nlisten = "127.0.0.1:{5432 + place}"\nserver = "127.0.0.1:{5532 + place}"\n'
        path.write_text(path.read_text() + table)
    before = files(tmp_path)

    with pytest.raises(UsageError, match="5433, which the cluster uses"):
        place_read_ports(paths, 5433)
    place_read_ports(paths, 5442)
    place_read_ports(paths, 5443)
    assert read_ports(tmp_path) == ["127.0.0.1:5443", "127.0.0.1:5444"]
    place_read_ports(paths, 0)
    assert files(tmp_path) == before


@pytest.mark.parametrize(
    ("keys", "message"),
    [
        ({"listen": "", "server": ""}, "read_listen needs listen"),
        ({"read_transaction_ms_max": 0}, "from 1 s to 7 days, got 0"),
        ({"settings": {"max_standby_streaming_delay": -1}}, "with read_listen it is fixed"),
    ],
)
def test_a_table_that_would_break_a_promise_is_refused(keys, message):
    with pytest.raises(ValueError, match=message):
        Postgresql(**{"listen": "a:1", "server": "a:2", "read_listen": "a:3"} | keys)


def test_only_a_node_with_the_port_changes_its_settings_and_no_shared_one_lengthens_its_replay(tmp_path):
    def settings(**changes):
        setup = msgspec.structs.replace(_setup_of(load_config(directory / "node-1.toml")), **changes)
        return server_settings(setup, version=15, disk_bytes=1 << 40)

    init(directory := tmp_path / "c", "--run-postgresql", "--postgresql-read-port", "5442")

    assert dict(settings().items() - settings(read_listen="").items()) == {
        "hot_standby_feedback": "on",
        "max_standby_archive_delay": "1s",
        "max_standby_streaming_delay": "1s",
        "wal_receiver_status_interval": "1s",
    }
    shared = {"max_standby_streaming_delay": "-1", "hot_standby_feedback": "off"}
    assert [settings(cluster_settings=shared)[name] for name in shared] == ["1s", "off"]
    assert settings(cluster_settings=shared, read_listen="")["max_standby_streaming_delay"] == "-1"
    file = directory / "node-1.toml"
    file.write_text(file.read_text().replace(":5442", ":5432"))
    with pytest.raises(ConfigError, match=r"read_listen: needs a port of its own"):
        load_config(file)
