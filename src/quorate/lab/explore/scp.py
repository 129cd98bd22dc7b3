"""SCP in a small scope."""

from quorate.lab.explore.ordered import ordered
from quorate.protocols.scp import BALLOT, NOMINATION

ordered(
    "scp",
    "one slot of SCP on two nodes",
    states=19,
    timers=(NOMINATION, BALLOT),
    ignore=("trust", "signer", "_settled"),
    node_count=2,
    proposal_count=1,
    campaign_count=0,
)
