"""A machine that returns from a snapshot splits the history. Both sides keep their data, and nothing else is a split."""

import contextlib
import itertools

import pytest

from quorate.kernel.errors import Unreachable
from quorate.lab.campaigns.campaign import run_one
from quorate.lab.campaigns.options import Failed, SimOptions
from quorate.lab.campaigns.reset_run import Reset
from quorate.node.server.splits import SplitWatch
from quorate.node.server.splits.outline import Outline
from quorate.protocols.ordering import COMMAND, Entry
from quorate.sim import World
from tests.searches import search
from tests.sim.healing.bed import Bed

pytestmark = pytest.mark.slow


class Watching(Bed):
    def files(self, node):
        disk = self.host_of(node).disk
        return {name: bytes(disk.open(name, create=False).cache) for name in disk.names("")}

    def alarms(self):
        return [node for node in self.live() if self.node(node).info().counters["history_is_split"]]


@contextlib.contextmanager
def running(*args, **options):
    with World(1) as world:
        yield Watching(world, *args, scrub_s=1, group_count=1, **options)


def split(bed, key, end=lambda host: host.crash()):
    """Leave the first leader with the only copy of a key, and return it with another node."""
    intact = bed.leader()
    reset, behind = (node for node in (1, 2, 3) if node != intact)
    snapshot = bed.files(reset)
    bed.host_of(behind).crash()
    bed.wait(2)
    bed.ask(intact, "SET", key, "paid")
    bed.wait(0.3)
    end(bed.host_of(intact))
    bed.put_back(reset, snapshot)
    bed.host_of(behind).restart()
    bed.wait(2)
    bed.ask(behind, "SET", key, "other")
    bed.host_of(intact).restart()
    return intact, behind


@pytest.mark.parametrize(("key", "name"), [("order", "group 1"), ("shop:order", "of shop")])
def test_the_only_copy_of_a_history_is_kept_until_a_person_gives_it_up(key, name):
    with running() as bed:
        intact, other = split(bed, key)
        for _ in range(2):
            bed.wait(4)
            assert bed.alarms() == [1, 2, 3]
            assert f"{name} has two committed histories" in bed.problems(other)
            with pytest.raises(Unreachable, match="stopped serving"):
                bed.ask(intact, "QUORATE.READ", "LOCAL", "GET", "order")
            assert not bed.node(other).links.admissions
            assert b"paid" in b"".join(bed.files(intact).values())
            bed.put_back(intact, bed.files(intact))
        bed.wipe(intact)
        bed.until(bed.is_healed)
        assert bed.ask(intact, "GET", key) == b"other"
        assert not bed.alarms()


def test_no_spare_replaces_the_node_with_the_other_history():
    with running(3, 1, keyspaces={}) as bed:
        intact, _other = split(bed, "order")
        bed.wait(1)
        bed.members("SPARE", *bed.addresses(4))
        bed.wait(8)
        assert intact in bed.node().first.configuration.voters


def test_a_reset_beside_a_majority_and_a_wrong_file_stop_no_node(caplog):
    with running() as bed:
        snapshot = bed.files(3)
        bed.write(1, 6)
        bed.wait(0.3)
        for commits in (snapshot["commits"], bed.files(3)["commits"], bed.files(2)["commits"], b"torn"):
            bed.put_back(3, snapshot | {"commits": commits})
            bed.wait(2)
            bed.check(3)
        assert bed.is_healed()
    assert "two committed histories" not in caplog.text


@pytest.mark.parametrize("seed", search(range(60), quick_count=1))
def test_the_campaign_passes(seed):
    assert run_one(SimOptions(seed=seed, level="resets")).sentence == ""


def reset_with(seeds):
    for seed in seeds:
        with World(seed) as world:
            Reset(world).run()


def test_the_campaign_finds_nodes_that_compare_nothing(monkeypatch):
    reset_with(range(6))
    monkeypatch.setattr(SplitWatch, "add", lambda *_args: None)
    with pytest.raises(Failed):
        reset_with(range(6))


def outline_of(terms, known, payload=b""):
    outline = Outline()
    outline.extend([Entry(index, terms[index - 1], COMMAND, payload) for index in known])
    return outline


def test_outlines_differ_exactly_if_no_log_has_both():
    logs = list(itertools.combinations_with_replacement((1, 2, 3), 4))
    views = [(terms, known) for terms in logs for known in itertools.combinations((1, 2, 3, 4), 2)]
    for pair in itertools.combinations(views, 2):
        fits = any(all(log[at - 1] == terms[at - 1] for terms, known in pair for at in known) for log in logs)
        assert (outline_of(*pair[0]).first_difference(outline_of(*pair[1])) is None) == fits


def test_two_leaders_with_the_same_term_differ_by_their_commands():
    assert outline_of([1], [1], b"one").first_difference(outline_of([1], [1], b"another")) == 1


def test_volumes_that_missed_a_rolling_reboot_return_one_at_a_time(caplog):
    with running(keyspaces={}) as bed:
        volumes = {}
        for node in (1, 2, 3):
            volumes[node] = bed.wipe(node)
            bed.until(bed.is_healed)
            bed.write(node, 2)
        assert "mount it on one node at a time" in caplog.text
        for node, files in volumes.items():
            bed.put_back(node, files)
            bed.until(bed.is_healed)
            bed.check(node)
