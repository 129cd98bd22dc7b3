"""The kit that the version of NEWER_POSTGRESQL makes of a plain server, without a cluster."""

import itertools

import pytest

from quorate.kernel.errors import Corrupt, UsageError
from quorate.postgresql.in_place import FIRST_VERSION
from quorate.postgresql.server import Server
from quorate.postgresql.supervisor import skeleton
from quorate.postgresql.supervisor.conversion import Converter
from quorate.postgresql.supervisor.home import control_in
from quorate.postgresql.supervisor.kit import SkeletonConverter, assemble
from tests.contract.supervisor.test_conversion import original, running  # noqa: F401

pytestmark = [pytest.mark.real, pytest.mark.slow, pytest.mark.long]

SCHEMA = """CREATE TABLE wide (n serial PRIMARY KEY, text text); ALTER TABLE wide ALTER text SET STORAGE PLAIN;
INSERT INTO wide (text) SELECT (SELECT string_agg(md5(n || '.' || m), '') FROM generate_series(1, 200) m)
  FROM generate_series(1, 2000) AS n;
CREATE TABLE stays (during tstzrange, since timestamptz, EXCLUDE USING gist (tstzrange(since, upper(during)) WITH &&));
CREATE TABLE parts (name text) PARTITION BY HASH (name); CREATE INDEX lowered ON parts (lower(name));
CREATE TABLE part PARTITION OF parts FOR VALUES WITH (MODULUS 1, REMAINDER 0); INSERT INTO parts VALUES ('A');
CREATE UNLOGGED TABLE scratch (n serial PRIMARY KEY, text text); INSERT INTO scratch DEFAULT VALUES;
CREATE MATERIALIZED VIEW total AS SELECT count(*) FROM wide; SELECT lo_from_bytea(4711, 'large')"""


class Stopped:
    def __init__(self, original):  # noqa: F811
        self.original, self.data, self.kit = original, original.directory / "data", original.directory / "kit"
        self.new = original.directory / "new"
        server = Server(original.old, self.data, original.directory / "log")
        server.start("-c", "listen_addresses=", "-k", original.directory, "-c", "fsync=off")
        try:
            server.wait_until_ready(60)
            with original.connect() as sql:
                sql.execute(SCHEMA)
                sql.execute("VACUUM FULL pg_class")  # its file gets a number like those of tables
                self.relations = {path for (path,) in sql.execute(skeleton._RELATIONS)}
        finally:
            server.stop()

    def pack(self):
        def copy(target):
            skeleton.copy_stopped(self.data, target, self.relations, control_in(self.data).checkpoint_lsn, lambda: True)
            old.give(target)

        old, new, settings = self.original.old, self.original.new, {"max_connections": "10"}
        converter = SkeletonConverter(self.original.directory / "work", old, new, settings, lambda: True)
        converter.convert(copy, self.original.version)
        return converter.pack(self.kit)[1]

    def assemble(self, digest, name="new"):
        new = self.original.directory / name
        assemble(self.kit, digest, old=self.data, new=new, programs=self.original.new, is_wanted=lambda: True)

    def contents(self):
        return {path: hash(path.read_bytes()) for path in self.data.rglob("*") if path.is_file()}


@pytest.fixture
def stopped(original):  # noqa: F811
    if original.version < FIRST_VERSION:
        pytest.skip(f"NEWER_POSTGRESQL is older than version {FIRST_VERSION}")
    return Stopped(original)


def test_the_kit_has_no_row_and_changes_no_old_file_and_with_the_links_has_all_rows(stopped):
    before = stopped.contents()

    stopped.assemble(digest := stopped.pack())

    assert stopped.contents() == before
    assert stopped.kit.stat().st_size < 5 << 20  # the rows alone compress to more than 6 MB
    with pytest.raises(Corrupt, match="another hash"):
        stopped.assemble("0" * 64, "other")
    (stopped.data / min(stopped.relations)).unlink()
    with pytest.raises(Corrupt, match="its copy lacks the file base/"):
        stopped.assemble(digest, "other")
    (stopped.new / "pg_hba.conf").write_text("local all all trust\n")
    with running(stopped.original.new, stopped.original.directory, stopped.new), stopped.original.connect() as sql:
        rows = "SELECT (SELECT count(*) FROM wide), (TABLE total), (TABLE part), lo_get(4711), nextval('wide_n_seq')"
        assert sql.execute(rows).fetchone() == (2000, 2000, "A", b"large", 2001)
        sql.execute("INSERT INTO scratch (n) VALUES (1)")
        invalid = sql.execute("SELECT indexrelid::regclass::text FROM pg_index WHERE NOT indisvalid ORDER BY 1")
        assert invalid.fetchall() == [("part_lower_idx",), ("stays_tstzrange_excl",)]


def test_another_version_of_a_collation_is_refused_with_the_other_method(stopped, monkeypatch):
    versions = map(str, itertools.count())
    monkeypatch.setattr(Converter, "_collations", lambda _converter, _database: next(versions))

    with pytest.raises(UsageError, match=r"another version of a collation .* leave out --in-place"):
        stopped.pack()


def test_no_private_server_gets_a_path_to_the_files_of_the_copy(stopped):
    (stopped.data / "pg_xact").rename(stopped.data.parent / "elsewhere")
    (stopped.data / "pg_xact").symlink_to(stopped.data.parent / "elsewhere")

    with pytest.raises(UsageError, match="pg_xact is a symbolic link"):
        stopped.pack()
