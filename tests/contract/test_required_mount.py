"""A node that names its volume starts only on it."""

import asyncio

import pytest
from typer.testing import CliRunner

from quorate.cli import app
from quorate.kernel.errors import ConfigError, StorageError
from quorate.node.process.config_file import load_config
from quorate.node.process.mount import require_mount
from quorate.node.process.running import serve_real


def init(directory, *words):
    return CliRunner().invoke(app, ["init", str(directory), *map(str, words)])


def test_a_node_without_its_volume_writes_nothing(tmp_path, monkeypatch):
    init(tmp_path / "cluster", "--mount", tmp_path)
    config, before = load_config(tmp_path / "cluster/node-1.toml"), set(tmp_path.rglob("*"))
    with pytest.raises(StorageError, match="no volume is mounted"):
        asyncio.run(serve_real(config))
    assert set(tmp_path.rglob("*")) == before
    monkeypatch.setattr("os.path.ismount", lambda path: path == tmp_path)
    require_mount(config)
    (tmp_path / "cluster/node-1").symlink_to(tmp_path.parent)
    with pytest.raises(ConfigError, match="is not below"):
        require_mount(config)


@pytest.mark.parametrize(("mount", "data"), [("/var/lib", "/var/lib/quorate"), ("/mnt/a", "/mnt/a/quorate")])
def test_init_puts_the_data_of_later_nodes_on_the_volume_too(tmp_path, mount, data):
    init(tmp_path, "--hosts", "db1.invalid", "--backups=none", "--mount", mount)
    init(tmp_path, "--add", "db2.invalid")
    config = load_config(tmp_path / "node-2.toml")
    assert (config.storage.mount, config.data) == (mount, data)


@pytest.mark.parametrize("mount", ["relative", "/mnt/elsewhere"])
def test_init_refuses_a_mount_that_cannot_hold_the_data(tmp_path, mount):
    assert init(tmp_path, "--mount", mount).exit_code != 0
    assert not list(tmp_path.iterdir())
