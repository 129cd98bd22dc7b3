"""The record of a repository's writers in format 1 stays readable."""

from pathlib import Path

from quorate.node.backups import Histories, Repository, open_objects
from quorate.node.server import exports


def test_a_record_of_format_1_is_read(tmp_path):
    objects = open_objects(str(tmp_path))
    objects.create("writers/1", Path(__file__).with_name("writers-1.bin").read_bytes())
    record = Histories(Repository(objects)).read()
    assert [one.standing.name for one in record.histories] == ["OWNER", "FORK", "RIVAL", "CLOSED"]
    fork = record.get(2)
    assert fork.members == [exports.Place(1, "10.0.0.2:6380", "10.0.0.2:7100", "/var/lib/quorate", "db")]
    assert (fork.former_members[0].peer, fork.marks) == ("10.0.0.9:7100", ["0000000000000002"])
