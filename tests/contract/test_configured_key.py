"""No command writes plain data although a key is configured."""

import pytest

import quorate.sync
from quorate.base.runtime.encryption import add_key
from tests.contract.conftest import ADMIN_PASSWORD

pytestmark = [pytest.mark.real, pytest.mark.slow, pytest.mark.long]


def test_backups_exports_and_restores_use_the_key(make_cluster, quorate_command, tmp_path):
    def run(*words):
        done = quorate_command(*map(str, words))
        return done.returncode, " ".join((done.stdout + done.stderr).split())

    key_id, cluster = add_key(key := tmp_path / "key"), make_cluster(1)
    node = cluster.nodes[1]
    node.path.write_text(f'{node.path.read_text()}\n[backups]\nkey = "{key}"\n')
    cluster.start()
    with quorate.sync.connect(cluster.url) as db:
        db.put("salary", "1000")
    status, output = run("backup", "create", tmp_path / "live", "--at", node.redis, "--admin-password", ADMIN_PASSWORD)
    assert (status, "give that file with --backup-key" in output) == (2, True)
    for name, options in (("sealed.jsonl", []), ("plain.jsonl", ["--plain"])):
        assert run("export", tmp_path / name, "--at", node.redis, "--backup-key", key, *options)[0] == 0
        assert (b"salary" in (tmp_path / name).read_bytes()) == bool(options)
    node.end()
    assert f"encrypted with key {key_id}" in run("backup", "create", tmp_path / "saved", "--from", node.path)[1]
    assert run("backup", "restore", tmp_path / "saved", "--config", node.path, "--dir", tmp_path / "out")[0] == 0
