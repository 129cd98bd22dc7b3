"""When a node reports that its check of the repository does not end."""

from types import SimpleNamespace
from unittest.mock import Mock

import pytest

from quorate.node.process.backup_process import _Standby


@pytest.mark.parametrize(("repository", "silent_count"), [("/mnt/backups", 3), ("s3://acme/quorate", 27)])
def test_a_bucket_gets_the_time_that_a_busy_machine_needs_to_start_its_probe(repository, silent_count):
    node = Mock(on_info=[])
    node.config.backups.repository = repository
    standby = _Standby(node, Mock())
    standby._thread = Mock(is_alive=lambda: True)
    info = SimpleNamespace(node=2, backup_problems=[], counters={})

    for _look in range(silent_count):
        standby._begin()
    standby._describe(info)
    assert info.backup_problems == []

    standby._begin()
    standby._describe(info)
    assert info.backup_problems == [
        f"node 2 could not take over: its check of {repository} does not end, so that or this machine is too slow"
    ]
