"""A Django application works through accidents. After each, the cluster and a restore have every acknowledged row.

`drill.operate` is what a person does; the other steps need none. Choose one accident with `-k NAME`.
"""

import pytest

import quorate.sync
from quorate.kernel import FORMAT
from tests.contract.drill import backup_accidents, node_accidents
from tests.contract.drill.rig import KEYS, Bucket, Drill
from tests.contract.test_backup_buckets import URL, mc  # noqa: F401  (a fixture)
from tests.releases.trees import ROOT, THIRD, source_tree

pytestmark = [pytest.mark.long, pytest.mark.real]

AFTER_UPGRADE = (
    node_accidents.wiped_disk,
    node_accidents.flipped_bit,
    node_accidents.lost_machine,
    node_accidents.slow_disk,
    node_accidents.full_disk,
    backup_accidents.dropped_table,
    backup_accidents.rotated_key,
)
WITH_ANY_STORAGE = (
    backup_accidents.copied_machines,
    backup_accidents.copy_that_is_first,
    backup_accidents.clocks_ahead,
    backup_accidents.large_upload,
    backup_accidents.deleted_rows,
)
WITH_DIRECTORY = (
    *AFTER_UPGRADE,
    *WITH_ANY_STORAGE,
    backup_accidents.replaced_database,
    backup_accidents.unmounted_repository,
    node_accidents.missing_volume,
    node_accidents.old_snapshot,
    node_accidents.flood_of_pipelines,
    node_accidents.runaway_script,
    node_accidents.long_script,
)
WITH_S3 = (
    *WITH_ANY_STORAGE,
    backup_accidents.refused_deletes,
    backup_accidents.unreadable_objects,
    backup_accidents.idle_cluster,
)


@pytest.fixture
def drill(make_cluster):
    drill = Drill(make_cluster)
    yield drill
    drill.stop_load()


@pytest.fixture
def bucket(mc, tmp_path):  # noqa: F811
    return Bucket(mc, tmp_path)


def survive(drill, accidents, capsys):
    drill.start_load()
    for accident in accidents:
        report = drill.cause_and_check(accident)
        with capsys.disabled():
            print(report, end="", flush=True)
    drill.stop_load()


@pytest.mark.parametrize("accident", WITH_DIRECTORY)
def test_a_directory_restores_every_acknowledged_row(drill, accident, tmp_path, capsys):
    drill.found(ROOT)
    drill.add_backups(tmp_path / "backups")
    survive(drill, [accident], capsys)


@pytest.mark.parametrize("accident", WITH_S3)
def test_s3_restores_every_acknowledged_row(bucket, drill, accident, capsys):
    drill.bucket = bucket
    drill.found(ROOT)
    drill.add_backups(URL)
    survive(drill, [accident], capsys)


def upgrade_with_a_stop(drill):
    for node in drill.nodes:
        node.end()
    drill.install(ROOT)
    for node in drill.nodes:
        drill.start(node)
    drill.wait(lambda status: status["format"] == FORMAT, "new format")
    # The new version has backups and scrubbing.
    drill.configure("storage", scrub_interval_s=10)
    drill.add_backups(drill.cluster.directory / "backups")


def test_an_upgraded_cluster_survives_one_accident_after_another(drill, capsys):
    drill.found(source_tree(THIRD))
    upgrade_with_a_stop(drill)
    survive(drill, AFTER_UPGRADE, capsys)
    for node in drill.nodes:
        assert "differ" not in node.text()
        with quorate.sync.connect(f"quorate://{node.redis}") as db:
            assert [db.execute("GET", key) for key in KEYS] == [b"rarely read"] * 3
