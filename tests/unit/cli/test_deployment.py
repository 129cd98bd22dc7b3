"""`quorate init`, references in configurations, and what a supervisor needs from `quorate serve`."""

import os
import re
import socket
import subprocess
import sys

import pytest
from cryptography import x509
from typer.testing import CliRunner

from quorate.base.runtime import free_address
from quorate.cli import app
from quorate.kernel.errors import ConfigError
from quorate.node.process.config_file import load_config
from quorate.node.process.lineage import ancestor_of


def quorate(*args):
    return CliRunner().invoke(app, list(map(str, args)))


def test_references_are_replaced_once_and_never_by_nothing(tmp_path, monkeypatch):
    path = tmp_path / "node.toml"
    (tmp_path / "..data").mkdir()
    path.symlink_to("..data/node.toml")  # as in a secret of Kubernetes
    path.write_text(
        'node = "${env:ID}"\ndata = "${dir}/data"\npassword = "${file:secret}"\nadmin_password = "${ID}$x"\n'
        'peers.2 = "db-${env:ID}:7100"\naccess.dns_networks = ["10.${env:ID}.0.0/16"]  # ${env:UNSET}'
    )
    (tmp_path / "secret").write_text('"\\1${env:ID}\n')
    monkeypatch.setenv("ID", "2")
    config = load_config(path)
    assert (config.node, config.data, config.peers) == (2, f"{tmp_path}/data", {2: "db-2:7100"})
    assert (config.password, config.admin_password) == ('"\\1${env:ID}', "${ID}$x")
    (tmp_path / "secret").write_text("\n")
    with pytest.raises(ConfigError, match="file:secret} is empty"):
        load_config(path)
    monkeypatch.delenv("ID")
    with pytest.raises(ConfigError, match="env:ID} is empty or not set"):
        load_config(path)


@pytest.mark.slow
def test_an_added_node_inherits_settings_and_replaces_the_node_on_its_host(tmp_path):
    quorate("init", tmp_path, "--hosts", "a,b,10.0.0.3", "--backups=none")
    newest = tmp_path / "node-3.toml"
    text = newest.read_text().replace("0.0.0.0:7180", "127.0.0.1:80").replace("0.0.0.0:7100", "10.0.0.3:7100")
    newest.write_text(text + '[keyspaces.x]\nprefix = "😀\\""\nreplication.by = "leaderless"')
    assert "remove 2\n  quorate cluster members add 4 b:7100 b:6380\n" in quorate("init", tmp_path, "--add", "b").output
    first, old, new = (load_config(tmp_path / f"node-{node}.toml") for node in (1, 3, 4))
    assert (new.backups.wanted, new.backups.repository) == (False, "")
    assert first.founders == old.founders == (1, 2, 3)
    assert (new.join, new.cluster, new.keyspaces) == (True, first.cluster, old.keyspaces)
    assert [*new.peers] == [*new.redis] == [1, 3, 4]
    assert (new.listen.peer, new.listen.redis, new.listen.http) == ("b:7100", "0.0.0.0:6380", "127.0.0.1:80")
    assert new.tls.certificate == f"{tmp_path}/node-4.pem"
    assert "value='b'" in str(x509.load_pem_x509_certificate((tmp_path / "node-4.pem").read_bytes()).extensions)
    assert new.password[:7] == new.admin_password[:7] == "scrypt:"
    assert (new.tls.redis, new.tls.http, new.access.http_login) == (True, True, ("status", "registry"))
    assert {path.suffix for path in tmp_path.iterdir() if path.stat().st_mode & 0o077} <= {".pem"}
    assert "is not empty" in str(quorate("init", tmp_path).exception)


@pytest.mark.slow
def test_nodes_on_one_machine_share_neither_ports_nor_data(tmp_path):
    quorate("init", tmp_path)
    quorate("init", tmp_path, "--add", "127.0.0.1")
    configs = [load_config(path) for path in sorted(tmp_path.glob("*.toml"))]
    assert [config.listen.http for config in configs] == [f"127.0.0.1:{port}" for port in range(7180, 7184)]
    assert len({config.data for config in configs}) == 4
    assert ",".join(config.listen.redis for config in configs) in (tmp_path / "env").read_text()
    assert "got 9" in str(quorate("init", tmp_path, "--add", "127.0.0.1", "--replace", "9").exception)
    assert "replace 3 5 " in quorate("init", tmp_path, "--add", "127.0.0.1", "--replace", "3").output
    assert configs[2].listen.redis not in (tmp_path / "env").read_text()
    assert "needs a valid file" in str(quorate("init", tmp_path, "--for-restore", "1,9").exception)
    assert quorate("init", tmp_path, "--for-restore", "1,2,4").exit_code == 0
    assert {load_config(tmp_path / f"node-{node}.toml").founders for node in (1, 2, 4)} == {(1, 2, 4)}
    quorate("init", tmp_path, "--add", "127.0.0.1")
    assert [*load_config(tmp_path / "node-6.toml").peers] == [1, 2, 4, 6]


@pytest.mark.slow
@pytest.mark.parametrize(("options", "is_remote"), [(["--hosts", "a,b,c", "--backups=none"], True), ([], False)])
def test_the_printed_restore_writes_the_nodes_of_other_hosts_to_a_folder(tmp_path, options, is_remote):
    quorate("init", tmp_path, *options)

    printed = quorate("init", tmp_path, "--for-restore", "1,2,3").output

    assert ("node-3.toml --dir out\n" in printed) == ("quorate deploy" in printed) == is_remote
    assert "a new name" in printed


@pytest.mark.slow
def test_each_restore_gets_a_name_and_a_repository_of_its_own(tmp_path):
    configs = []
    for directory in (tmp_path / "drill", tmp_path / "real"):
        quorate("init", directory, "--nodes=1", f"--backups={tmp_path}/backups")
        name = load_config(directory / "node-1.toml").cluster
        commands = re.findall("quorate backup restore .*", quorate("init", directory, "--for-restore", "1").output)
        configs.append(config := load_config(directory / "node-1.toml"))
        assert config.cluster != name
        assert ancestor_of(config.backups.repository).location == f"{tmp_path}/backups"
        assert config.backups.repository in (directory / "env").read_text()
        assert commands == [commands[0], f"{commands[0]} --stop-old-nodes"]
    assert configs[0].backups.repository != configs[1].backups.repository


@pytest.mark.parametrize(
    ("args", "words"),
    [
        ("--hosts a,b,a", "its own host"),
        ("--hosts a,localhost", "its own host"),
        ("--hosts a,b:7100", "without a port"),
        ("--hosts a,", "got ''"),
        ("--hosts a --nodes 3", "only one of"),
        ("--hosts a,b,c", "give --backups"),
        ("--add a", "without --add first"),
    ],
)
def test_a_refused_init_writes_nothing(tmp_path, args, words):
    assert words in str(quorate("init", tmp_path, *args.split()).exception)
    assert not list(tmp_path.iterdir())


@pytest.mark.slow
@pytest.mark.real
def test_a_node_without_a_quorum_is_started_and_live_but_not_ready(tmp_path):
    """Otherwise a supervisor would wait for the first node, or restart it, instead of starting the second."""
    directory, port = tmp_path / "a b", free_address().port
    quorate("init", directory, "--port", port)
    url, name = f"https://127.0.0.1:{port + 800}", f"quorate-test-{os.getpid()}"
    env = {"NOTIFY_SOCKET": f"@{name}", "WATCHDOG_USEC": "3000000", "QUORATE_CONFIG": f"{directory}/node-1.toml"}
    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as systemd:
        systemd.bind(f"\0{name}")
        systemd.settimeout(120)
        with subprocess.Popen([sys.executable, "-m", "quorate", "serve"], env=os.environ | env) as node:
            try:
                assert quorate("cluster", "health", url, "--check", "live", "--wait", 120).exit_code == 0
                unready = quorate("cluster", "health", url, "--check", "ready")
                assert (unready.exit_code, "no leader" in unready.output) == (1, True)
                of_browser = quorate("cluster", "health", f"{url}/#/")
                assert (of_browser.exit_code, "is not the probe" in of_browser.output) == (1, True)
                script = '. "$0/env" && "$1" -m quorate cluster reload --at "${QUORATE_AT%%,*}"'
                assert b"changed nothing" in subprocess.check_output(["sh", "-c", script, directory, sys.executable])
                assert [systemd.recv(99) for _ in range(3)] == [b"READY=1", b"WATCHDOG=1", b"WATCHDOG=1"]
            finally:
                node.kill()


@pytest.mark.slow
@pytest.mark.parametrize(
    ("statement", "unwanted"),
    [
        ("import quorate.cli.deployment", "rich asyncio quorate.kernel"),
        ("from quorate import connect, sync", "rich quorate.node.server"),
        # A frozen program has no source, and imports eagerly.
        (
            (
                "import quorate.kernel.exports as own; own._source_of = lambda _: None; import quorate.sync; "
                "vars(quorate.sync)['connect']"
            ),
            "quorate.lab",
        ),
        (
            "from quorate.node.process.running import run_node",
            "rich numpy cryptography quorate.services.client quorate.sim",
        ),
    ],
)
def test_a_process_imports_only_what_it_needs(statement, unwanted):
    loaded = subprocess.check_output([sys.executable, "-c", f"import sys; {statement}; print(*sys.modules)"], text=True)
    assert not set(loaded.split()) & set(unwanted.split())
