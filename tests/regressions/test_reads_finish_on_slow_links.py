"""A barrier is requested again after 300 ms. The answer to the earlier request was ignored, so no read ever finished."""

import pytest

from quorate.kernel import milliseconds, seconds
from quorate.lab.compare import RunPlan, deploy, parse_design
from quorate.sim import LinkPolicy, World


@pytest.mark.parametrize("node", [1, 2])
def test_a_read_finishes_with_a_round_trip_of_400_ms(node: int) -> None:
    with World(1) as world:
        cluster = deploy(RunPlan(design=parse_design("raft:election=2000"), node_count=3), world)
        cluster.prepare()
        world.links.policy, errors = LinkPolicy(latency=milliseconds(200)), []
        cluster.read(node, "key", seconds(2), lambda _value, error: errors.append(error))
        world.run_for(seconds(2))
    assert errors == [None]
