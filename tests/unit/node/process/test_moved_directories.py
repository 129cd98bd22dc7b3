"""A copied or renamed directory serves its own data, whichever release wrote its files."""

import shutil
import socket
import subprocess
import tomllib
from contextlib import closing
from pathlib import Path

import pytest
from rich.console import Console

from quorate.base.runtime import free_address, lock_directory, make_certificates
from quorate.kernel.errors import ConfigError
from quorate.node.process.config_file import load_config
from quorate.node.process.local_configs import move_ports, pin_data, write_local_configs
from quorate.node.process.provisioning import write_cluster
from quorate.node.process.running import run_local_cluster


@pytest.fixture(autouse=True)
def in_scratch(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)


def use(directory):
    lock_directory(Path(directory), node=1, cluster="local").close()


def write_earlier(directory, data, node=1):
    """Write a file as `quorate up` did, with --dir in `data`."""
    Path(directory).mkdir(exist_ok=True)
    Path(directory, f"node-{node}.toml").write_text(
        "# A node of a local cluster; every key is explained in docs/reference/configuration.md.\n"
        f'node = {node}\ncluster = "local"\ndata = "{data}"\n\n[peers]\n{node} = "127.0.0.1:7100"\n'
    )


def data_of(directory, file="node-1.toml"):
    return str(Path(load_config(Path(directory, file)).data).absolute().relative_to(Path.cwd()))


@pytest.fixture(params=["today", "earlier with a relative path", "earlier with an absolute path"])
def original(request, tmp_path):
    if request.param == "today":
        write_local_configs(1, tmp_path / "data", 7_000)
    else:
        write_earlier("data", "data/node-1" if "relative" in request.param else tmp_path / "data/node-1")
    use("data/node-1")
    return tmp_path / "data"


def test_a_copy_and_its_original_each_use_their_own_data(original):
    shutil.copytree(original, "copy")
    assert (data_of("data"), data_of("copy")) == ("data/node-1", "copy/node-1")


def test_after_a_start_the_file_of_a_copy_leads_no_release_to_the_original(original):
    shutil.copytree(original, "copy")
    before = (original / "node-1.toml").read_text()
    for path in (original / "node-1.toml", Path("copy/node-1.toml")):
        pin_data([path], [load_config(path)])
    assert (original / "node-1.toml").read_text() == before
    assert tomllib.loads(Path("copy/node-1.toml").read_text())["data"] == "${dir}/node-1"
    assert data_of("copy") == "copy/node-1"


def test_a_renamed_directory_keeps_its_data_also_when_another_cluster_takes_its_place(original):
    original.rename("renamed")
    assert data_of("renamed") == "renamed/node-1"
    write_local_configs(1, original, 7_000)
    use("data/node-1")
    assert data_of("renamed") == "renamed/node-1"


def test_the_working_directory_and_links_do_not_matter(original, monkeypatch):
    Path("etc").mkdir()
    Path("etc/node-1.toml").symlink_to(original / "node-1.toml")
    assert data_of("etc") == "data/node-1"
    monkeypatch.chdir(original)
    assert data_of(".") == "node-1"


def test_a_directory_may_have_any_name():
    write_local_configs(1, Path('a "b" \\c'), 7_000)
    assert data_of('a "b" \\c') == 'a "b" \\c/node-1'


@pytest.mark.parametrize("is_used", [False, True])
def test_a_path_that_the_user_chose_is_respected(tmp_path, is_used):
    write_earlier("data", tmp_path / "disk/node-1")
    if is_used:
        use("disk/node-1")
    assert data_of("data") == "disk/node-1"


def test_other_nodes_show_that_a_directory_was_not_moved(tmp_path):
    write_earlier("data", tmp_path / "disk/node-1")
    write_earlier("data", tmp_path / "data/node-2", node=2)
    use("data/node-1")
    assert data_of("data") == "disk/node-1"


@pytest.mark.parametrize("case", ["both have data", "disk is not mounted", "only the file was copied"])
def test_an_ambiguous_path_is_refused_with_two_ways_out(tmp_path, case):
    write_earlier("mine", other := tmp_path / "other/node-1")
    Path("other").mkdir()
    if case == "only the file was copied":
        write_earlier("other", other)
    else:
        use("mine/node-1")
    if case != "disk is not mounted":
        use(other)
    with pytest.raises(ConfigError, match=r"\(at line 4\)") as caught:
        data_of("mine")
    for data, meant in (("${dir}/node-1", "mine/node-1"), (f"{other}/", "other/node-1")):
        assert f'data = "{data}"' in str(caught.value)
        write_earlier("mine", data)
        assert data_of("mine") == meant


def test_relative_paths_of_a_handwritten_file_are_also_looked_for_beside_it(caplog):
    make_certificates(Path("site/certs"), ["node-1"])
    Path("site/node.toml").write_text(
        'node = 1\ndata = "state"\npeers.1 = "127.0.0.1:7100"\n'
        'tls = { certificate = "certs/node-1.pem", key = "certs/node-1.key", authority = "certs/ca.pem" }'
    )
    assert all(Path(file).exists() for file in load_config(Path("site/node.toml")).tls.files)
    assert (data_of("site", "node.toml"), "the new directory" in caplog.text) == ("state", True)
    use("site/state")
    assert data_of("site", "node.toml") == "site/state"
    use("state")
    with pytest.raises(ConfigError, match="has data in the working directory, but so has"):
        data_of("site", "node.toml")
    shutil.rmtree("site/state")
    assert data_of("site", "node.toml") == "state"


@pytest.mark.real
def test_a_cluster_whose_port_is_taken_is_not_reported_as_up():
    """Its original would answer the health check, and then receive the commands meant for the copy."""
    address = free_address()
    with socket.create_server((address.host, address.port)), pytest.raises(ConfigError, match="another --port"):
        run_local_cluster(1, Path("data"), address.port, Console())
    assert not Path("data/node-1").exists()


def test_a_cluster_on_another_port_shares_no_address_with_its_original():
    paths = write_local_configs(3, Path("data"), 7_000, etcd_port=7_010)
    old = [load_config(path) for path in paths]
    move_ports(paths, old, 7_000, 7_010)
    assert [load_config(path) for path in paths] == old
    move_ports(paths, old, 7_001, 7_020)
    new = [load_config(path) for path in paths]
    for place, (before, after) in enumerate(zip(old, new, strict=True)):
        assert (after.listen.redis, after.listen.etcd) == (f"127.0.0.1:{7_001 + place}", f"127.0.0.1:{7_020 + place}")
        assert after.peers == {one.node: one.listen.peer for one in new}
        assert after.redis == {one.node: one.listen.redis for one in new}
        assert not {*after.peers.values(), after.listen.http, after.listen.dns} & {
            *before.peers.values(),
            before.listen.http,
            before.listen.dns,
        }
    assert {path.stat().st_mode & 0o077 for path in paths} == {0}


def test_ports_are_not_moved_while_a_node_runs_or_after_members_were_added():
    paths = write_local_configs(2, Path("data"), 7_000)
    paths[1].write_text(paths[1].read_text().replace("[peers]", '[peers]\n3 = "127.0.0.1:7"'))
    texts = [path.read_text() for path in paths]
    lock = lock_directory(Path("data/node-2"), node=2, cluster="local")
    with closing(lock), pytest.raises(ConfigError, match="in use by another process"):
        run_local_cluster(2, Path("data"), 7_100, Console())
    with pytest.raises(ConfigError, match="change its ports by hand"):
        run_local_cluster(2, Path("data"), 7_100, Console())
    assert [path.read_text() for path in paths] == texts


@pytest.mark.real
def test_the_env_file_of_a_copy_names_the_copy(tmp_path):
    write_cluster(Path("a b"), ["127.0.0.1"], 7_000)
    shutil.copytree("a b", "c d")
    for shell, directory in (("sh", "a b"), ("bash", "a b"), ("bash", "c d")):
        script = f'. "{directory}/env" && printf %s "$QUORATE_AUTHORITY"'
        assert subprocess.check_output([shell, "-c", script], text=True) == f"{tmp_path}/{directory}/ca.pem"
