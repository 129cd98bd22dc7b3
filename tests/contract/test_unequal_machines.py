"""One machine differs from the others by mistake, and the operator is told."""

import re

import pytest

from quorate.base.runtime import authority
from quorate.kernel.errors import UsageError
from quorate.node.backups import Repository, open_objects
from quorate.node.process.maintenance import groups_of
from tests.contract.test_own_backups import status_of


@pytest.mark.parametrize("location", ["s3:acme/a", "s3:/acme/a", "nas:/export", "~/a", "$HOME/a", "${BACKUPS}"])
def test_a_misspelled_repository_does_not_become_a_local_folder(tmp_path, location, monkeypatch):
    monkeypatch.chdir(tmp_path)
    with pytest.raises(UsageError, match="new local folder"):
        open_objects(location)
    assert open_objects(f"{tmp_path}/{location}").create("nodes/1", b"")
    assert open_objects(location).create("nodes/2", b"")


@pytest.mark.real
@pytest.mark.slow
def test_init_refuses_a_misspelled_repository(tmp_path, quorate_command):
    assert "new local folder" in quorate_command("init", tmp_path / "new", "--backups", "nas:/export").stderr


@pytest.mark.real
@pytest.mark.long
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
    assert output("cluster reload").count("has lost its password") == 1
    warning = re.compile(r"node (\d): it has lost its password")  # `status` leaves out a node that is slow to answer
    assert cluster.wait(lambda: warning.findall(output("status --password secret")), "warning") == ["2"]
    # A change goes to a random node. The odd one refuses it; after the other one, the command must fail too.
    for change in ("set ann off", "delete ann"):
        done = quorate_command("security", "users", *change.split(), "--at", cluster.at)
        assert (done.returncode, done.stdout) == (1, "")
        if "cannot be changed here" not in done.stderr:
            assert re.findall(r"(\S+) has the user", done.stderr) == [odd.redis], done.stderr


@pytest.mark.real
@pytest.mark.slow
def test_a_change_of_the_password_that_reached_one_node_is_shown_and_can_be_finished(make_cluster, quorate_command):
    cluster = make_cluster(2)
    cluster.start()
    for node in cluster.nodes.values():
        cluster.write_config(node, extra='[access.users]\nadmin = "resetpass >new"')
    first, second = (node.redis for node in cluster.nodes.values())
    quorate_command("cluster", "reload", "--at", first)
    status = ("status", "--at", cluster.at, "--user", "admin", "--password", "new")
    report = re.compile(r"(\S+): refuses the login")
    assert cluster.wait(lambda: report.findall(quorate_command(*status).stderr), "report") == [second]
    assert f"{second}: changed access.users" in quorate_command("cluster", "reload", "--at", cluster.at).stdout
    cluster.wait(lambda: quorate_command(*status).returncode == 0, "clean status")


@pytest.mark.parametrize("suffix", [".bak", "~", " (copy)", ".partial"])
def test_copies_beside_a_state_or_a_segment_are_ignored(tmp_path, suffix):
    repository = Repository(open_objects(str(tmp_path)))
    for end in ("", suffix):
        (tmp_path / "state" / f"group-1{end}").mkdir(parents=True)
        for part in ("group.1", "keyspace.my_shop-2"):
            repository.objects.create(f"log/2-9-1-7-1-{part}{end}", b"")
    assert groups_of(tmp_path) == [(1, tmp_path / "state/group-1")]
    assert [one.part for one in repository.segments()] == ["group.1", "keyspace.my_shop-2"]


@pytest.mark.real
@pytest.mark.long
def test_the_status_fails_for_nodes_of_different_clusters(make_cluster, quorate_command):
    cluster = make_cluster(2)
    for number, node in cluster.nodes.items():
        node.path.write_text(re.sub(rf"(?m)^{3 - number} = .*$", "", node.path.read_text()))
        node.start()
    cluster.wait(lambda: all(node.status() for node in cluster.nodes.values()), "both nodes")
    done = quorate_command("status", "--at", cluster.at)
    assert (done.returncode, "belong to different clusters" in done.stdout) == (1, True)


@pytest.mark.real
@pytest.mark.long
def test_a_restore_test_that_fails_on_another_machine_is_reported(make_cluster, quorate_command, tmp_path):
    repository = tmp_path / "saved"
    cluster = make_cluster(1, extra=f'[backups]\nrepository = "{repository}"\ntest_every = ""\nlog_every = "0.5s"')
    cluster.start()
    cluster.wait(lambda: "restorable" in status_of(cluster).get("backups", ""), "backup")
    block = next(path for path in (repository / "blocks").rglob("*") if path.is_file())
    intact = block.read_bytes()
    block.write_bytes(intact[:-1])
    assert quorate_command("backup", "test", str(repository)).returncode == 1
    cluster.wait(lambda: "a damaged backup" in str(status_of(cluster)), "report")
    block.write_bytes(intact)
    assert quorate_command("backup", "test", str(repository)).returncode == 0
    cluster.wait(lambda: status_of(cluster).get("backup_problems") == [], "end of the report")


def test_an_expired_authority_issues_nothing(tmp_path, monkeypatch):
    monkeypatch.setattr(authority, "_AUTHORITY_DAY_COUNT", -0.5)
    authority.create_authority(tmp_path)
    with pytest.raises(UsageError, match="expired on"):
        authority.issue(tmp_path, "node-1", [], 30)
