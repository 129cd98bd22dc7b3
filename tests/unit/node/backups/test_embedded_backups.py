"""An embedded store is backed up with all its keyspaces, open or closed, by the new commands and the old ones."""

import pytest
from typer.testing import CliRunner

import quorate.sync
from quorate.cli import backup, data
from quorate.kernel.errors import Refused

pytestmark = [pytest.mark.real, pytest.mark.slow]

KEYSPACES = {
    "shop": {"placement": {"by": "range", "split_at": ["l"]}, "prefix": "s:", "indexes": {"size": {"field": "size"}}},
    "carts": {"replication": {"by": "leaderless"}, "database": 2},
}


def run(app, *args):
    result = CliRunner().invoke(app, list(map(str, args)), catch_exceptions=False)
    assert result.exit_code == 0, result.output
    return result.output


@pytest.fixture(scope="module")
def root(tmp_path_factory):
    root = tmp_path_factory.mktemp("embedded")
    with quorate.sync.open(root / "store", keyspaces=KEYSPACES) as db:
        with db.transaction() as tx:
            for key in ("plain", "s:a", "s:z"):
                tx.put(key, '{"size": 1}')
        db.execute("RPUSH", "s:list", *["x"] * 1_000)
        db.keyspace("carts").put("k", "v")
        assert quorate.sync.create_backup(db, root / "open") == 1
    return root


def require_everything(directory):
    with quorate.sync.open(directory, keyspaces=KEYSPACES) as db:
        assert [db.get(key) for key in ("plain", "s:a", "s:z")] == [b'{"size": 1}'] * 3
        assert db.execute("LRANGE", "s:list", 0, -1) == [b"x"] * 1_000
        assert db.keyspace("carts").get("k") == b"v"
        assert db.increment("s:n") == 1


def test_an_open_store(root, tmp_path):
    run(backup.app, "restore", root / "open", "--embedded", "--dir", tmp_path / "new")
    require_everything(tmp_path / "new")


def test_a_closed_store_and_an_increment_from_its_file(root, tmp_path):
    output = run(backup.app, "create", tmp_path / "closed", "--from", root / "store")
    assert "declare indexes and other settings again" in output
    run(backup.app, "pack", root / "store", tmp_path / "file")
    assert ", 0 of them new" in run(
        backup.app, "create", tmp_path / "closed", "--from", tmp_path / "file", "--keep", "0s"
    )
    run(backup.app, "restore", tmp_path / "closed", "--embedded", "--dir", tmp_path / "new")
    require_everything(tmp_path / "new")


def test_a_snapshot_has_the_ranges_and_never_drops_them_silently(root, tmp_path):
    run(data.snapshot, "save", root / "store", file := tmp_path / "file")
    config = tmp_path / "node.toml"
    text = f"node = 1\ncluster = 'embedded'\ndata = '{tmp_path}/new'\npeers.1 = '127.0.0.1:1'\n"
    text += "keyspaces.carts = { replication.by = 'leaderless', database = 2 }\n"
    config.write_text(text)
    with pytest.raises(Refused, match="keyspace shop has keys such as b'a', but is not declared"):
        run(data.snapshot, "restore", file, "--config", config)
    config.write_text(text + "keyspaces.shop = { placement.by = 'range', prefix = 's:' }\n")
    assert "keyspace shop: 3 keys" in run(data.snapshot, "restore", file, "--config", config)
    require_everything(tmp_path / "new")
