"""Encrypted repositories and files: what they hide, what they refuse, and that they stay readable."""

import asyncio
import random
import tarfile
from hashlib import sha256
from pathlib import Path

import pytest

import quorate.sync
from quorate.base.runtime.encryption import KeyRing, add_key, decrypted, encrypting
from quorate.kernel.errors import Corrupt, UsageError
from quorate.node import backups
from quorate.node.backups.repository import SEALED_MAGIC

pytestmark = [pytest.mark.real, pytest.mark.slow]


@pytest.fixture
def key(tmp_path):
    add_key(tmp_path / "key")
    return tmp_path / "key"


def restored(root, key, number, name):
    timeline = backups.Timeline(backups.Repository(backups.open_objects(str(root / "backups")), KeyRing(key)))
    point = timeline.of_backup(number)
    asyncio.run(backups.restore(timeline, point, [backups.embedded_config(point.backup.cluster, root / name)], print))
    with quorate.sync.open(root / name) as db:
        return db.get("k")


def test_an_old_repository_is_encrypted_from_the_next_backup_and_a_rotation_frees_the_old_key(tmp_path, key):
    place, stale, secret = tmp_path / "backups", tmp_path / "stale", random.Random(1).randbytes(100_000)
    stale.write_bytes(key.read_bytes())
    with quorate.sync.open(tmp_path / "data") as db:
        db.put("k", secret)
        quorate.sync.create_backup(db, place)
        quorate.sync.create_backup(db, place, key=key)
        add_key(key)
        quorate.sync.create_backup(db, place, key=key)
        for other, cause in ((None, "no key was given"), (stale, "before a rotation")):
            with pytest.raises(UsageError, match=cause):
                quorate.sync.create_backup(db, place, key=other, full=True)
            with pytest.raises(UsageError, match=cause):
                restored(tmp_path, other, 3, "never")
    assert {one.name[0] for one in place.glob("blocks/*") if secret[50_000:50_020] in one.read_bytes()} == {"1"}
    assert len({one.name[2:] for one in place.glob("blocks/*")}) == 3
    assert [restored(tmp_path, key, number, str(number)) for number in (1, 2)] == [secret] * 2
    key.write_text(key.read_text().splitlines()[-1])
    assert restored(tmp_path, key, 3, "3") == secret


def test_an_object_cannot_be_altered_or_renamed_by_repairing_its_checksum(tmp_path, key):
    repository = backups.Repository(backups.open_objects(str(tmp_path)), KeyRing(key))
    assert repository.write("log/a", "rows") == repository.write("log/a", "rows")
    body = (tmp_path / "log/a").read_bytes()[len(SEALED_MAGIC) + 32 :]
    for name, other in (("log/b", body), ("log/a", body[:-1]), ("log/a", body[:-1] + bytes([body[-1] ^ 1]))):
        (tmp_path / name).write_bytes(SEALED_MAGIC + sha256(name.encode() + other).digest() + other)
        with pytest.raises(Corrupt, match="cannot be decrypted"):
            repository.read(name, str)


def test_a_repository_that_began_encrypted_refuses_a_plain_backup(tmp_path, key):
    with quorate.sync.open(tmp_path / "data") as db:
        quorate.sync.create_backup(db, tmp_path / "backups", key=key)
        for _ in range(2):
            quorate.sync.create_backup(db, tmp_path / "plain")
    for path in (tmp_path / "plain/backups/2", *tmp_path.glob("plain/blocks/*")):
        path.rename(tmp_path / "backups" / path.relative_to(tmp_path / "plain"))
    with pytest.raises(Corrupt, match="backups/2 is not encrypted"):
        restored(tmp_path, key, 2, "never")


def test_a_truncated_file_is_refused_before_it_is_read(tmp_path, key):
    with encrypting(file := tmp_path / "file", KeyRing(key)) as plain:
        plain.write_bytes(bytes(32_768))
    data = file.read_bytes()
    for size in (20, 28, 84, 84 + 16_400, len(data) - 16):
        file.write_bytes(data[:size])
        with pytest.raises(Corrupt, match="truncated"), decrypted(file, key):
            pytest.fail("the reader has run")


def test_a_key_file_survives_editors_and_its_errors_show_no_key(key):
    current, line = KeyRing(key).current, key.read_text().splitlines()[-1]
    assert key.stat().st_mode & 0o077 == 0
    key.write_bytes(f"\ufeff {line.upper()}  # May\r\n\r\n".encode())
    assert KeyRing(key).current == current
    key.write_text(line[:-1] + "01"[line[-1] == "0"])
    for given, cause in ((key, "line 1"), (line, "not the key itself"), (key.with_name("none"), "cannot be read")):
        with pytest.raises(UsageError, match=cause) as error:
            KeyRing(given)
        assert line[-40:-1] not in str(error.value)


def test_the_stored_repository_and_export_open(tmp_path):
    with tarfile.open(Path(__file__).parents[3] / "releases" / "encrypted-3.tar.xz") as archive:
        archive.extractall(tmp_path, filter="data")
    assert [restored(tmp_path, tmp_path / "key", one, str(one)) for one in (1, 2)] == [b"first", b"rotated"]
    with decrypted(tmp_path / "export", tmp_path / "key") as plain:
        assert plain.read_text() == "exported"


def test_the_name_of_a_block_depends_on_the_key_on_each_byte_and_on_the_length(key):
    keys, block = KeyRing(key), bytes(100)
    blocks = [block, block + b"\0", b"", *(block[:place] + b"\1" + block[place + 1 :] for place in range(100))]
    assert len({*map(keys.quick_fingerprint, blocks)}) == len(blocks)
    assert KeyRing(key).quick_fingerprint(block) == keys.quick_fingerprint(block)
    add_key(key)
    assert KeyRing(key).quick_fingerprint(block) != keys.quick_fingerprint(block)
