"""One machine differs from the others by mistake, and the operator is told."""

import re

import pytest

from quorate.backups import open_objects
from quorate.kernel.errors import UsageError
from tests.contract.test_own_backups import status_of


@pytest.mark.parametrize("location", ["s3:acme/a", "s3:/acme/a", "nas:/export", "~/a", "$HOME/a", "${BACKUPS}"])
def test_a_misspelled_repository_does_not_become_a_local_folder(tmp_path, location):
    with pytest.raises(UsageError, match="new local folder"):
        open_objects(f"{tmp_path}/{location}")
    (tmp_path / location).mkdir(parents=True)
    assert open_objects(f"{tmp_path}/{location}").create("nodes/1", b"")


@pytest.mark.real
@pytest.mark.soak
def test_a_node_that_takes_the_backups_without_its_mount_is_reported(make_cluster, tmp_path):
    """The shared directory still has the files from the time when that node wrote there."""
    cluster = make_cluster(2)
    (tmp_path / "shared").mkdir()
    for number, node in cluster.nodes.items():
        (tmp_path / f"mount-{number}").symlink_to(tmp_path / "shared")
        cluster.write_config(node, extra=f'[backups]\nrepository = "{tmp_path}/mount-{number}/a"\ntest_every = ""')
    cluster.start()
    pattern = re.compile(r"restorable.*taken by node (\d)")
    keeper = int(cluster.wait(lambda: pattern.search(status_of(cluster).get("backups", "")), "backup")[1])
    (tmp_path / f"mount-{keeper}").unlink()
    other = cluster.nodes[3 - keeper]
    assert cluster.wait(lambda: status_of(cluster) and "is not shared" in str(other.status()), "report", 180)


@pytest.mark.real
@pytest.mark.slow
def test_a_node_that_lets_in_more_than_the_others_is_named(make_cluster, quorate_command):
    cluster = make_cluster(2, extra='[access.users]\ndefault = ">secret"')
    cluster.start()
    odd = cluster.nodes[2]

    def output(line):
        done = quorate_command(*line.split(), "--at", cluster.at)
        return done.stdout + done.stderr

    assert output("security users set ann on >secret") == "user ann is saved\n"
    assert "there was no user anne" in output("security users set anne off")
    cluster.write_config(odd, extra='[access.users]\nann = "on >secret"')
    assert output("cluster reload").count("now need no password") == 1
    assert re.findall(r"node (\d) needs no password", output("status --password secret")) == ["2"]
    for change in ("set ann off", "delete ann"):
        assert re.findall(r"warning: (\S+) keeps the user", output(f"security users {change}")) == [odd.redis]
