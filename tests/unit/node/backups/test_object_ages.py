"""Kept backups need no old object, so a bucket may expire those. No server runs here."""

import asyncio

import pytest
from msgspec.structs import replace

from quorate.base.runtime.encryption import KeyRing, add_key
from quorate.node.backups import Repository, Timeline
from quorate.node.backups.expiry import remove_expired
from quorate.node.backups.images import add_backup
from quorate.node.backups.pruning import remove_before
from quorate.node.process.backup_process import FORMAT_5_MARK
from tests.sim.test_backups import Memory
from tests.unit.node.backups.test_continuous_archive import HOUR_US, Writer, require_restorable_from
from tests.unit.node.backups.test_postgresql_archive import DAY_US

KEEP_US, EVERY_US = DAY_US, 3 * HOUR_US
AGE_US_MAX = 2.5 * KEEP_US + 4 * EVERY_US


def aged_history(day_count=6):
    """Return the writer of a pruned repository, and the greatest possible age of each object."""
    writer, written_us = Writer(Repository(objects := Memory())), {}
    while (began_us := writer.time_us) < (1 + day_count) * DAY_US:
        writer.fill("s" if writer.number % 4 else "N")
        remove_expired(writer.repository, writer.time_us, KEEP_US / 1e6)
        written_us = {name: written_us.get(name, began_us) for name in objects}
    return writer, {name: writer.time_us - time_us for name, time_us in written_us.items()}


def require_whole(writer):
    assert list(Timeline(Repository(writer.repository.objects)).problems()) == []
    require_restorable_from(writer, writer.repository.numbers()[0])


@pytest.mark.slow
def test_without_its_old_objects_a_repository_is_whole_and_is_continued():
    writer, ages_us = aged_history()
    objects, expired = writer.repository.objects, [name for name, age_us in ages_us.items() if age_us > AGE_US_MAX]
    assert "cluster/identity" in expired
    objects.delete_all(expired)
    require_whole(writer)
    writer.finalize()
    require_whole(writer.fill("sN"))


def test_the_mark_that_keeps_old_versions_from_pruning_returns_with_the_next_backup():
    writer = Writer(Repository(objects := Memory())).fill("N")
    del objects[f"pruned/{FORMAT_5_MARK}"]
    writer.fill("s")
    assert f"pruned/{FORMAT_5_MARK}" in objects


def test_keys_are_stored_whole_again_once_their_first_layer_has_outlived_its_backup():
    writer = Writer(repository := Repository(Memory())).fill("Ns")
    parent = writer.newest
    parent.images[0].layers[:0] = repository.backup(1).images[0].layers
    offered = []

    async def save(parents):
        offered.append(parents)
        return replace(parent, number=2 + len(offered))

    asyncio.run(add_backup(repository, parent, save, print))
    remove_before(repository, 2)
    asyncio.run(add_backup(repository, parent, save, print))
    assert offered == [parent.images, []]


@pytest.mark.real
def test_plain_backups_stay_readable_if_the_identity_expires_after_a_key_was_added(tmp_path):
    Writer(Repository(objects := Memory())).fill("N")
    add_key(tmp_path / "key")
    del objects["cluster/identity"]
    Writer(Repository(objects, KeyRing(tmp_path / "key")))
    assert "cluster/identity" in objects
    assert Repository(objects, KeyRing(tmp_path / "key")).backup(1).number == 1
