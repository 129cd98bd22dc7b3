"""The comparison of locks and the CAP table, on real servers."""

import asyncio

import pytest

from quorate.lab.cap import Answers, PartitionResult, measure_partition
from quorate.lab.real_locks import SERVERS, measure_lock
from quorate.postgresql.programs import Programs
from tests.timing import expect_in_time

pytestmark = [pytest.mark.real, pytest.mark.slow]

ALL = Answers(reads=True, writes=True)
READS = Answers(reads=True, writes=False)
NOTHING = Answers(reads=False, writes=False)


@pytest.mark.parametrize(
    ("name", "fenced_lost_count"),
    [("quorate", 0), ("redlock", None), ("zookeeper", 0), ("etcd", 0), ("postgres", None)],
)
def test_only_fencing_saves_the_update_if_the_holder_is_paused_and_a_server_is_killed(name, fenced_lost_count):
    result = asyncio.run(measure_lock(name, ["both"], wait_s=120))["both"]
    assert (result.has_overlap, result.lost_count, result.fenced_lost_count) == (True, 1, fenced_lost_count)


@pytest.mark.long
@pytest.mark.parametrize("name", SERVERS)
def test_a_killed_server_alone_loses_no_update(name):
    result = asyncio.run(measure_lock(name, ["server killed"]))["server killed"]
    assert (result.has_overlap, result.lost_count) == (False, 0)


@pytest.mark.long
def test_an_advisory_lock_outlasts_a_pause(quorate_command):
    done = quorate_command("lab", "compare", "locks", "--real", "--systems", "postgres")
    assert done.returncode == 0
    assert "postgres holder paused after release no 0 has no token" in " ".join(done.stdout.split())


@pytest.mark.parametrize(
    ("name", "leader_side", "letters"),
    [
        ("etcd", NOTHING, "CP"),
        ("quorate-leaderless", ALL, "AP"),
        pytest.param("quorate", NOTHING, "CP", marks=pytest.mark.long),
        pytest.param("zookeeper", NOTHING, "CP", marks=pytest.mark.long),
        pytest.param("redis-sentinel", ALL, "AP", marks=pytest.mark.long),
        pytest.param("etcd-serializable", READS, "neither", marks=pytest.mark.long),
        pytest.param("postgres", READS, "neither", marks=pytest.mark.long),
    ],
)
def test_the_letters_follow_from_the_answers_during_a_partition(name, leader_side, letters):
    result = asyncio.run(measure_partition(name))
    assert (result.leader_side, result.letters) == (leader_side, letters)
    expect_in_time(result.other_side == ALL, "the answers of the majority")


def test_one_postgresql_is_ca_and_other_rows_say_that_they_were_not_measured(quorate_command):
    Programs()
    done = quorate_command("lab", "compare", "cap", "--systems", "postgres-single,mongodb")
    assert done.returncode == 0
    assert "postgres-single CA reads, writes nothing yes mongodb not measured" in " ".join(done.stdout.split())


def test_a_single_server_is_not_ca_by_definition():
    assert PartitionResult(1, ALL, NOTHING, "invalid").letters == "A"
    assert PartitionResult(1, READS, NOTHING, "valid").letters == "C"
    assert PartitionResult(1, ALL, NOTHING, "unknown").letters == "no verdict"


@pytest.mark.parametrize("command", [["cap"], ["locks", "--real"]])
def test_a_missing_or_unknown_system_is_named(command, quorate_command, monkeypatch, tmp_path):
    monkeypatch.setenv("PATH", str(tmp_path))
    missing = quorate_command("lab", "compare", *command, "--systems", "etcd")
    assert missing.returncode == 1
    assert "etcd was not measured: etcd is not on the PATH: install the etcd-server package" in missing.stdout
    assert "unknown system 'ectd'" in quorate_command("lab", "compare", *command, "--systems", "ectd").stderr
