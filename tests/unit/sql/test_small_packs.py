"""A small transaction needs no temporary file, even if it packs locks."""

import tempfile
from contextlib import closing
from functools import partial

import quorate.sql
from quorate.sql.concurrent.packs import Packs
from quorate.sqlbase.core import messages
from tests.unit.sql.test_row_locks import db  # noqa: F401  (a fixture)


def test_checking_a_deferred_key_locks_its_parent_without_a_temporary_directory(db, tmp_path, monkeypatch):  # noqa: F811
    """Each task with `exactly_once` checks its keys in this way, also in a container that has no writable disk."""
    monkeypatch.setattr(tempfile, "tempdir", str(tmp_path / "missing"))
    connect = partial(quorate.sql.open, db, "packs", dialect="postgresql", autocommit=True)
    with closing(connect()) as writer, closing(connect()) as other:
        writer.execute("CREATE TABLE parent (id int PRIMARY KEY)")
        writer.execute("CREATE TABLE child (id int REFERENCES parent DEFERRABLE INITIALLY DEFERRED)")
        writer.execute("INSERT INTO parent VALUES (1)")
        writer.execute("BEGIN")
        writer.execute("INSERT INTO child VALUES (1)")
        writer.execute("SET CONSTRAINTS ALL IMMEDIATE")
        assert other.execute("SELECT id FROM parent FOR UPDATE SKIP LOCKED").fetchall() == []
        writer.execute("COMMIT")
        assert other.execute("SELECT id FROM child").fetchall() == [(1,)]


def test_packs_in_memory_and_in_the_file_are_taken_again():
    packs = Packs()
    parts = {packs.new_number(): {letter * 40_000: messages.WRITE} for letter in "abc"}
    for number, keys in parts.items():
        packs.add(number, keys)
    held = {messages.pack_key(number): messages.SHARE for number in parts}
    assert {request.pack: request.keys for request in packs.reclaims(held, 1)} == {0: held} | parts
