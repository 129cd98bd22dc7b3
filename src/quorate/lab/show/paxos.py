"""Single-decree Paxos, step by step."""

from collections.abc import Iterator

from quorate.lab.explore import draw_commands


def paxos() -> Iterator[str]:
    """Show that a later proposer adopts a value that may be chosen."""
    yield "Node 1 proposes A and node 3 proposes C. A ballot is (number, proposer); a majority is two nodes."
    yield draw_commands(
        "explore paxos nodes=3 proposals=3 crashes=1",
        "call 1 #1; deliver 1→2; deliver 2→1; deliver 1→2; crash 1; "
        "call 3 #3; deliver 3→2; deliver 2→3; deliver 3→2; deliver 2→3; deliver 3→2",
    )
    yield "Nodes 1 and 2 voted for A, so A was chosen, although node 1 crashed before it knew."
    yield "The promise of node 2 reported that vote. Node 3 therefore proposed A instead of C."
