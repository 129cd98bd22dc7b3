"""Scrubbing finds a replica that differs or is damaged, and the cluster rebuilds it."""

import pytest

from tests.searches import search
from tests.sim.healing.bed import running

pytestmark = pytest.mark.slow


def plant_in_group(node):
    """The state machine of one node stores another value than the entry has."""
    for replica in node.replicas.values():

        def proceed(commands, inner=replica.state.proceed):
            for command in commands:
                command.args[-1] = command.args[-1].replace(b"right", b"wrong%d" % node.env.node)
            return inner(commands)

        replica.state.proceed = proceed


def plant_in_ranges(node):
    table = node.keyspaces["shop"].copies.table
    table.put = lambda key, value, put=table.put: put(key, value and value.replace(b"right", b"wrong"))


def is_damaged(bed, node):
    return node in bed.live() and bed.node(node).info().counters["data_is_damaged"]


@pytest.mark.parametrize("is_leader", search([True, False], quick_count=1))
@pytest.mark.parametrize(("plant", "key"), [(plant_in_group, "z"), (plant_in_ranges, "shop:z")])
def test_a_planted_bug_makes_one_replica_differ(plant, key, is_leader):
    with running(scrub_s=2, group_count=1) as bed:
        victim = bed.leader() if is_leader else bed.leader() % 3 + 1
        plant(bed.node(victim))
        bed.ask(1, "MSET", *(word for number in range(600) for word in (f"{key}{number}", "1")))  # several slices
        bed.ask(victim % 3 + 1, "SET", key + "z", "right")
        bed.until(lambda: is_damaged(bed, victim), step_s=0.001)
        bed.until(lambda: bed.is_healed() and bed.node().links.admissions)
        assert list(admissions := bed.node().links.admissions) == [victim]
        bed.wait(5)
        assert bed.node().links.admissions == admissions
        assert bed.ask(victim, "GET", key + "z") == b"right"


def test_without_a_majority_for_one_value_no_copy_is_given_up():
    with running(scrub_s=1, keyspaces={}, group_count=1) as bed:
        for node in (1, 2):
            plant_in_group(bed.node(node))
        bed.ask(3, "SET", "z", "right")
        bed.wait(4)
        assert "group 1 differ, and no majority agrees" in bed.problems()
        assert not bed.node().links.admissions


def test_a_node_with_a_damaged_log_votes_until_the_others_can_do_without_it():
    with running(scrub_s=1, keyspaces={}) as bed:
        bed.host_of(3).crash()
        bed.wait(2)
        disk = bed.host_of(2).disk
        bed.ask(1, "SET", "z", "some value")
        content = disk.open(disk.names("log/")[-1], create=False).cache
        content[content.index(b"some value")] ^= 1
        bed.until(lambda: bed.leader() and "cannot rebuild node 2 yet: nodes [3]" in bed.problems())
        bed.write(2)
        bed.host_of(3).restart()
        bed.until(bed.is_healed)
        bed.check(2)


def test_sound_replicas_agree_on_all_types_whatever_each_has_stored_or_cached(caplog):
    with running(scrub_s=1, keyspaces={}, group_count=1) as bed:
        for turn in range(6):
            for count in (2, 700):
                names = [f"{turn}{number}" for number in range(count)]
                for name in ("SADD", "RPUSH", "HSET", "ZADD", "PFADD"):
                    bed.ask(1, name, f"{name}{count}", *names)
                bed.ask(1, "SPOP", f"SADD{count}")
            for line in (
                "XADD x * a b",
                f"XGROUP CREATE x g{turn} 0",
                "XREADGROUP GROUP g0 c STREAMS x >",
                "SET e 1 EX 1",
            ):
                bed.ask(1, *line.split())
            bed.administer(turn % 3 + 1, b"SNAPSHOT", [])
            bed.wait(0.2)
            bed.ask(1, *(["FLUSHALL"] if turn == 5 else ["DEL", "RPUSH700"]))
            bed.host_of(turn % 3 + 1).crash()
            bed.host_of(turn % 3 + 1).restart()
            bed.wait(3)
        assert bed.node().info().counters["scrub_passes"] > 1
    assert "differ" not in caplog.text


def test_a_pass_keeps_its_rate_and_writes_no_entry():
    with running(scrub_s=1, keyspaces={}, group_count=1) as bed:
        for number in range(30):
            bed.ask(1, "SET", str(number), "x" * 100_000)
        before = bed.node().info()
        bed.wait(4)
        after = bed.node().info()
        assert 8 << 20 < after.counters["scrub_read_bytes"] - before.counters["scrub_read_bytes"] < 17 << 20
        assert after.commit_index == before.commit_index
