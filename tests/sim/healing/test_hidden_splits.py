"""A split is found after a power cut and within a term, and volumes that hide the current data cause none."""

import pytest

from quorate.kernel.errors import OperationError
from quorate.node.server.splits import outline
from quorate.protocols.ordering import COMMAND, Entry
from tests.sim.healing.test_splits import running, split

pytestmark = pytest.mark.slow


@pytest.mark.parametrize("is_torn", [False, True])
def test_a_power_cut_of_the_intact_node_hides_no_split(is_torn):
    def cut_power(host):
        host.power_cut()
        host.disk.install({"commits": b"torn" if is_torn else early[host.node]})

    with running(keyspaces={}) as bed:
        early = {node: bed.files(node)["commits"] for node in bed.live()}
        intact, _other = split(bed, "order", cut_power)
        bed.wait(2)
        assert bed.alarms() == [1, 2, 3]
        assert b"paid" in b"".join(bed.files(intact).values())


def history(name, parted_index, last_index):
    """Return the outline of one term, whose entries are the same on both sides up to 1,000."""
    entries = [Entry(index, 1, COMMAND, name if index > 1_000 else b"both") for index in range(1, last_index + 1)]
    made = outline.Outline()
    made.extend(entries[:parted_index])
    made.extend(entries[parted_index:], parted_index)
    made.shorten(32)
    return made


@pytest.mark.parametrize(("parted_index", "last_index"), [(1_000, 1_001), (995, 1_001), (900, 1_020), (1_300, 1_400)])
def test_a_split_within_a_term_is_found_without_the_logs(parted_index, last_index):
    resumed = history(b"other", 1_000, 50_000)
    assert 1_000 < history(b"paid", parted_index, last_index).first_difference(resumed) <= last_index
    assert history(b"other", parted_index, last_index).first_difference(resumed) is None


def test_nodes_find_a_split_within_a_term_after_the_others_have_compacted_their_logs():
    """Two runs with one seed are the same machines, resumed twice from one image of their memory."""

    def part(bed):
        bed.write(bed.leader(), 40)
        return [node for node in bed.live() if node != bed.leader()]

    with running(keyspaces={}) as bed:
        intact, behind = part(bed)
        bed.host_of(behind).crash()
        bed.ask(bed.leader(), "SET", "order", "paid")
        bed.wait(0.5)
        files = bed.files(intact)
        term = bed.node().info().term
    with running(keyspaces={}) as bed:
        assert part(bed) == [intact, behind]
        bed.host_of(intact).crash()
        bed.write(bed.leader(), 300)
        assert bed.node().info().term == term
        assert bed.node().first.machine.log.base_index > 100
        bed.put_back(intact, files)
        bed.wait(2)
        assert bed.alarms() == [1, 2, 3]
        assert b"paid" in b"".join(bed.files(intact).values())


@pytest.mark.parametrize("mounted", [(1, 2, 3), (1, 2), (2, 3)], ids=str)
def test_volumes_that_return_together_lose_nothing_and_the_status_says_what_to_do(mounted):
    with running(keyspaces={}) as bed:
        volumes = {}
        for node in (1, 2, 3):
            volumes[node] = bed.wipe(node)
            bed.until(bed.is_healed)
            bed.write(node, 2)
        hidden = {node: bed.files(node) for node in mounted}
        for node in mounted:
            bed.put_back(node, volumes[node])
        bed.wait(4)
        [left] = bed.live()
        assert "from below its mount point" in bed.problems(left)
        with pytest.raises(OperationError):
            bed.ask(left, "SET", "order", "outdated")
        bed.stopped.clear()
        for node, files in hidden.items():
            bed.put_back(node, files)
        bed.until(bed.is_healed)
        bed.check(left)
