"""Objects through `quorate.sync`, fsspec, pandas and Dask, on real stores."""

import contextlib
import gc
import hashlib
import importlib
import io
import pickle
import random
import subprocess
import sys
import zipfile
from pathlib import Path

import fsspec
import pytest
from fsspec.tests import abstract

import quorate.sql
import quorate.sync
from quorate.api import shared_client

pytestmark = [pytest.mark.real, pytest.mark.slow]

MIB = 1 << 20
DATA = random.Random(1).randbytes(2 * MIB + 5)


@pytest.fixture
def pd():
    """Imported late, because every worker of the suite would otherwise load it."""
    return importlib.import_module("pandas")


@pytest.fixture(scope="module")
def options(tmp_path_factory):
    directory = tmp_path_factory.mktemp("objects")
    with contextlib.closing(shared_client(f"quorate:///?directory={directory}")):
        yield {"directory": str(directory)}


@pytest.fixture
def db(options):
    return shared_client(f"quorate:///?directory={options['directory']}")


@pytest.fixture
def files(options):
    return fsspec.filesystem("quorate", **options)


class TestFsspec(
    abstract.AbstractCopyTests,
    abstract.AbstractGetTests,
    abstract.AbstractPutTests,
    abstract.AbstractPipeTests,
    abstract.AbstractOpenTests,
    abstract.AbstractFixtures,
):
    """The suite that fsspec has for all file systems."""

    # These have many cases.
    test_copy_glob_edge_cases = pytest.mark.long(abstract.AbstractCopyTests.test_copy_glob_edge_cases)
    test_get_glob_edge_cases = pytest.mark.long(abstract.AbstractGetTests.test_get_glob_edge_cases)
    test_put_glob_edge_cases = pytest.mark.long(abstract.AbstractPutTests.test_put_glob_edge_cases)

    @pytest.fixture
    def fs(self, files):
        return files

    @pytest.fixture
    def fs_path(self):
        return "/suite"

    @pytest.fixture
    def supports_empty_directories(self):
        return False

    @pytest.fixture(scope="class")
    @classmethod
    def local_fs(cls):
        return fsspec.filesystem("file", auto_mkdir=True)


def test_an_object_is_a_file_that_keeps_its_version(db):
    bucket = db.objects("plain")
    assert bucket.put("x", io.BytesIO(DATA)).sha256 == hashlib.sha256(DATA).hexdigest()
    with bucket.open("x") as file:
        with zipfile.ZipFile(archive := io.BytesIO(), "w") as packed:
            packed.writestr("data", DATA)
        bucket.put("x", archive.getbuffer())
        assert (file.seek(-MIB - 9, io.SEEK_END), file.read(20), file.tell()) == (
            MIB - 4,
            DATA[MIB - 4 :][:20],
            MIB + 16,
        )
        assert file.read() == DATA[MIB + 16 :]
    with bucket.open("x") as file:
        assert zipfile.ZipFile(file).read("data") == DATA
    with pytest.raises(quorate.UsageError, match="binary mode"):
        bucket.put("x", io.StringIO("text"))


def test_a_file_that_was_not_written_to_its_end_is_not_stored(files, options, caplog, pd):
    def fail(file):
        file.write(DATA)
        raise ZeroDivisionError

    files.pipe("/half/x", b"old")
    with pytest.raises(ZeroDivisionError), files.open("/half/x", "wb") as file:
        fail(file)
    with pytest.raises(ZeroDivisionError):
        fail(files.open("/half/x", "wb"))
    gc.collect()
    assert "/half/x was not stored" in caplog.text
    with files.transaction, pytest.raises(ZeroDivisionError), files.open("/half/x", "w") as file:
        fail(file.buffer)
    with pytest.raises(UnicodeEncodeError, match="/half/x was not stored"):
        pd.Series(["a", "é"]).to_csv("quorate:///half/x", encoding="ascii", chunksize=1, storage_options=options)
    assert files.cat("/half/x") == b"old"
    with files.transaction:
        with files.open("/half/x", "ab") as file:
            file.write(DATA)
        assert files.cat("/half/x") == b"old"
    assert files.cat_file("/half/x", 1, -1) == b"ld" + DATA[:-1]


@pytest.mark.filterwarnings("ignore::pandas.errors.Pandas4Warning")  # from inside Dask
def test_pandas_and_dask_use_urls_also_in_another_process(shared_cluster, pd):
    import dask.dataframe

    url, table = f"{shared_cluster.url}/tables", pd.DataFrame({"key": ["a", "b"] * 50, "amount": range(100)})
    with contextlib.closing(shared_client(shared_cluster.url)):
        table.to_csv(f"{url}/one.csv.gz", index=False)
        table.to_parquet(f"{url}/one.parquet")
        pd.testing.assert_frame_equal(pd.read_csv(f"{url}/one.csv.gz"), table)
        pd.testing.assert_frame_equal(pd.read_parquet(f"{url}/one.parquet"), table)
        with dask.config.set(scheduler="threads"):
            parts = dask.dataframe.from_pandas(table, npartitions=3)
            parts.to_parquet(f"{url}/parts", partition_on="key")
            parts.to_csv(f"{url}/part-*.csv")
            sums = dask.dataframe.read_parquet(f"{url}/parts").groupby("key", observed=True).amount.sum()
            assert sums.compute().to_dict() == {"a": 2450, "b": 2500}
            assert dask.dataframe.read_csv(f"{url}/part-*.csv", blocksize=200).amount.sum().compute() == 4950
        with fsspec.open(f"{url}/one.parquet") as file:
            assert file.read(1) == b"P"
            program = "import pickle, sys; print(pickle.load(sys.stdin.buffer).read(3))"
            assert subprocess.check_output([sys.executable, "-c", program], input=pickle.dumps(file)) == b"b'AR1'\n"


def test_pandas_reads_an_open_object_and_a_url_without_a_store_says_so(db, pd):
    table, bucket = pd.DataFrame({"amount": [3, 4]}), db.objects("tables")
    for content, read in ((table.to_csv(index=False).encode(), pd.read_csv), (table.to_parquet(), pd.read_parquet)):
        bucket.put("sales", content)
        with bucket.open("sales") as file:
            pd.testing.assert_frame_equal(read(file), table)
    with pytest.raises(quorate.UsageError, match=r"objects\(bucket\).open\(name\)"):
        pd.read_csv("quorate:///tables/sales")


def test_a_large_job_commits_with_rows(db):
    queue = db.queue("large")
    with contextlib.closing(quorate.sql.open(db, "orders")) as sql:
        sql.execute("CREATE TABLE orders (id)")
        for number, end in enumerate((sql.rollback, sql.commit)):
            sql.execute("INSERT INTO orders VALUES (?)", (number,))
            queue.put_in(sql, str(number) * (MIB + 1))
            end()
    assert [job.payload for job in queue.jobs("ready").jobs] == ["1" * (MIB + 1)]


GIGABYTE = """
import hashlib, random, sys, time, quorate.sync
rng, sent, read = random.Random(1), hashlib.sha256(), hashlib.sha256()
def pieces():
    for _ in range(1024):
        sent.update(piece := rng.randbytes(1 << 20))
        yield piece
with quorate.sync.connect(sys.argv[1]) as db:
    bucket = db.objects("large", grace=30)
    info = bucket.put("x", pieces())
    for piece in bucket.stream("x"):
        read.update(piece)
    assert info.sha256 == sent.hexdigest() == read.hexdigest()
    bucket.delete("x")
    time.sleep(31)
    bucket.collect()
    assert db.execute("KEYS", "quorate:objects:*") == []
print([line.split()[1] for line in open("/proc/self/status") if line.startswith("VmHWM")][0])
"""


@pytest.mark.long
def test_a_gigabyte_needs_constant_memory(make_cluster):
    (cluster := make_cluster(1)).start()
    peak_mib = int(subprocess.check_output([sys.executable, "-c", GIGABYTE, cluster.url], timeout=550)) // 1024
    status = Path(f"/proc/{cluster.nodes[1].process.pid}/status").read_text().splitlines()
    print(f"peak memory of the client: {peak_mib} MiB; the node:", [one for one in status if one[:3] in ("VmH", "Rss")])
    assert peak_mib < 150


def test_names_at_and_above_the_limit_are_looked_up_like_others(files):
    longest = "/long/" + "é" * 160
    assert not files.exists(longest)
    files.pipe_file(longest, b"x")
    assert (files.exists(longest), files.ls(longest, detail=False)) == (True, [longest])
    assert not files.exists(longest + "x")
    with pytest.raises(FileNotFoundError):
        files.ls(longest + "x")
